"""A member in a shared directory, on another user's volume, and in a hardened unit."""

import os
import stat
import sys
import textwrap
from pathlib import Path

import pytest

import pykvd
from pykvd.common.files import durable
from pykvd.config import ConfigError
from tests.harness import free_port, hardened, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.releases import released
from tests.integration.daemon.conftest import path  # noqa: F401
from tests.integration.daemon.disks import needs_root
from tests.integration.daemon.processes import BIN, log_of, output, python
from tests.integration.embedding.entrances import ENTRANCES, open_, serve

# ruff: noqa: F811

ROOT = Path(__file__).parents[3]
#: All that we put directly into a directory that a user names.
MODES = {
    "app.pykvd/daemon": 0o700,
    "app.pykvd/fixtures": 0o700,
    "app.pykvd/force-flag-used": 0o600,
    "app.pykvd/member": 0o700,
    "app.pykvd/member.set-aside-1": 0o700,
    "app.pykvd/own.log": 0o600,
    "app.pykvd/own.socket": 0o600,
    "archive/[!t]*": 0o700,
    "cluster/admin": 0o700,
    "cluster/deploy.sh": 0o755,
    "cluster/hosts": 0o700,
    "cluster/shared.conf": 0o600,
    "restored/member": 0o700,
    "wal/*.wal": 0o600,
    "wal/set-aside-1": 0o700,
}


@pytest.fixture(params=[0o022, 0o000], ids="umask {:03o}".format)
def umask(request):
    old = os.umask(request.param)
    yield
    os.umask(old)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def with_peer_tls():
    return {"peer_auto_tls": True, "listen_peer_urls": f"https://127.0.0.1:{free_port()}"}


def shared(directory):
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    (directory / "theirs").touch()
    return directory


@pytest.mark.usefixtures("umask")
def test_preexisting_directories_keep_their_permissions_and_files_pykvd_creates_are_private(path):
    top = path.parent
    output(BIN / "pykvctl", "init", "10.0.0.1", f"--dir={top / 'cluster'}")
    folders = [shared(top / name) for name in {each.partition("/")[0] for each in MODES}]
    backup, wal = top / "backup.db", top / "wal"
    options = {"wal_dir": wal, "listen_client_urls": f"unix://{path}/own.socket"}
    with serve(path, {"wal_dir": wal, "force_new_cluster": True} | with_peer_tls()) as (db, _):
        backup.write_bytes(b"".join(db.maintenance.snapshot()))
    found = {path / "force-flag-used": mode(path / "force-flag-used")}
    restore = BIN / "pykvctl", "snapshot", "restore", backup
    output(*restore, f"--data-dir={path}", f"--wal-dir={wal}", "--replace")
    (top / "restored" / "theirs").unlink()  # a restore takes only an empty directory
    output(*restore, f"--data-dir={top / 'restored'}")
    options |= {"log_outputs": f"{path}/own.log", "backup_to": str(top / "archive")}
    with open_(path, options):
        wait_until(lambda: len(os.listdir(top / "archive")) > 1, "a backup")
        found |= {each: mode(each) for folder in folders for each in folder.iterdir()}
    assert {mode(each) for each in folders} == {0o755}
    found = {each: bits for each, bits in found.items() if each.name != "theirs"}
    assert found == {
        each: bits
        for pattern, bits in MODES.items()
        for each in ([*top.glob(pattern)] if "*" in pattern else [top / pattern])
    }


@pytest.mark.parametrize(
    ("before", "holds", "after"),
    [
        (0o755, [], 0o700),
        (0o775, ["lost+found", "member.set-aside-1"], 0o700),
        (0o755, [".git"], 0o755),
        (0o700, [".git"], 0o700),
        (0o1777, [], 0o1777),
    ],
)
def test_a_data_directory_is_made_private_only_if_it_holds_no_foreign_files(
    path, before, holds, after
):
    for each in (path, *(path / name for name in holds)):
        each.mkdir()
    path.chmod(before)
    with serve(path, {}):
        assert (mode(path), mode(path / "member")) == (after, 0o700)


@pytest.mark.in_ci("umask 022-0.7.0")
@pytest.mark.usefixtures("umask")
@pytest.mark.parametrize("release", ["0.7.0", "0.6.0"])
def test_folders_that_an_old_release_left_readable_are_made_private(path, tmp_path, release):
    """Those relied on the mode of the data directory, which its owner has set back since."""
    released(release, tmp_path / "old")
    old = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(tmp_path / "old")}}
    code = """
with pykvd.serve(port=None) as server:
    open("backup.db", "wb").writelines(server.client().maintenance.snapshot())
for _ in range(2):
    os.system(f"{sys.executable} -m pykvctl snapshot restore backup.db --data-dir {path} --replace")
pykvd.open(path).wait_stopped()
"""
    output(*python(code, path), **old)
    with pykvd.open(shared(path)):
        modes = {each.name: mode(each) for each in path.iterdir() if each.name != "theirs"}
    assert modes == dict.fromkeys(("daemon", "member", "member.set-aside-1"), 0o700)


@pytest.mark.parametrize(
    ("name", "folder"), [*((each, "member") for each in ENTRANCES), ("open", "daemon")]
)
def test_startup_refuses_a_data_dir_whose_member_or_daemon_subfolder_holds_foreign_files(
    path, name, folder
):
    theirs = shared(shared(path) / folder)
    refusal = {"command": RuntimeError, "open": pykvd.OpenError}.get(name, ConfigError)
    with (
        pytest.raises(refusal, match=f"its folder `{folder}` holds another program's files"),
        ENTRANCES[name](path, {}),
    ):
        pass
    assert (mode(theirs), os.listdir(theirs)) == (0o755, ["theirs"])


@pytest.mark.parametrize("first", ["member/cluster-seen", "member/founders.json", "daemon/leases"])
def test_open_accepts_a_data_directory_holding_only_a_temporary_file_of_a_crashed_start(
    path, first
):
    (path / first).parent.mkdir(mode=0o700, parents=True)
    durable.part_for(path / first).touch()
    with pykvd.open(path) as db:
        assert db.put("k", "v").revision == 2


def at_entrance(name, options, code):
    """A program that runs `code` with the client `db`."""
    head = f"""
sys.path.append({str(ROOT)!r})
from pathlib import Path
from tests.integration.embedding.entrances import ENTRANCES
with ENTRANCES[{name!r}](Path(path), {options!r}) as (db, _):
"""
    return head + textwrap.indent(code, "    ")


@needs_root
@pytest.mark.parametrize("name", ["command", "open"])
def test_a_member_starts_under_another_user_id_if_the_group_has_access(path, name):
    options = with_peer_tls()
    with ENTRANCES[name](path, options) as (db, _):
        db.put("k", "v")
    for each in (path, *path.rglob("*")):  # as the kubelet does for fsGroup
        os.chown(each, 12345, os.getegid())
        each.chmod(mode(each) | (0o2770 if each.is_dir() else 0o660))
    code = "db.put('new', ''); db.maintenance.defragment(); assert db.get('k')"
    no_rights = "setpriv", "--bounding-set=-all", "--inh-caps=-all"
    output(*no_rights, *python(at_entrance(name, options, code), path))
    log = log_of(path) if name == "open" else path.with_name("log").read_text()
    assert "cannot restrict access" in log


@needs_root
@pytest.mark.parametrize(
    ("top", "home", "group"), [(0o770, 0o777, 0), (0o770, 0o770, 12345), (0o1777, 0o770, 0)]
)
def test_open_refuses_another_users_daemon_folder_if_world_writable_or_of_a_foreign_group(
    path, top, home, group
):
    (path / "daemon").mkdir(parents=True)
    os.chown(path / "daemon", 12345, group)
    path.chmod(top)
    (path / "daemon").chmod(home)
    with pytest.raises(pykvd.OpenError, match="it belongs to user 12345"):
        pykvd.open(path)


WORK = """
db.put("k", "v", ttl=60)
assert db.get_text("k") == db.get_text("k") == "v"
with db.lock("lock"):
    db.maintenance.defragment()
db.auth.add_user("user", "password")
Path(path + ".db").write_bytes(b"".join(db.maintenance.snapshot()))
"""
HARDENED = sys.executable, "-P", hardened.__file__


@pytest.mark.parametrize(
    "name", ["command", *(pytest.param(each, marks=pytest.mark.long) for each in ("serve", "open"))]
)
@pytest.mark.parametrize("denied", [[], ["~@aio"]], ids=["usual", "without io_uring"])
def test_a_member_works_under_the_syscall_filter_of_a_hardened_systemd_unit(path, name, denied):
    options = with_peer_tls() | {"backup_to": f"{path}.archive"}
    options |= {"workers": 1} if name == "command" else {}
    output(*HARDENED, *denied, *python(at_entrance(name, options, WORK), path))


def test_server_in_a_frozen_python_app_under_seccomp_never_runs_sys_executable(path):
    program = path.with_name("python-tool")
    program.write_text("#!/bin/sh\n: > $0.ran\n")
    program.chmod(0o755)
    code = f"""
sys.frozen, sys.executable = True, {str(program)!r}
with pykvd.serve(data_dir=path) as server, server.client() as client:
    client.put("k", "v")
"""
    output(*HARDENED, "~@aio", *python(code, path))
    assert not program.with_suffix(".ran").exists()


def test_cached_reads_piped_tls_keys_and_pykvctl_work_under_a_syscall_filter(path):
    pair = CertificateAuthority(path.parent).issue("client")
    code = f"""
import ssl, subprocess
from pykvd.common.certificates.pem import load_key_pair
from pykvd.client.services import read_cache
from tests.integration.daemon.counted_reads import requests_for
read_cache.TRUST_S = 3600
assert requests_for(db, "k") == 0
db.put("k", "v")
assert db.get_text("k") == "v"
read, write = os.pipe()
Path(f"/dev/fd/{{write}}").write_bytes(Path({str(pair.key)!r}).read_bytes())
os.close(write)
load_key_pair(ssl.create_default_context(), {str(pair.cert)!r}, f"/dev/fd/{{read}}")
for words in ("lock l true", "snapshot save b.db", "snapshot restore b.db --data-dir new"):
    subprocess.run([{str(BIN / "pykvctl")!r}, "--endpoints", path, *words.split()], check=True)
"""
    output(*HARDENED, *python(at_entrance("open", {}, code), path), cwd=path.parent)


@needs_root
def test_a_daemon_works_with_a_read_only_system_and_a_restricted_proc(path):
    """ProtectSystem=strict, ProcSubset=pid and ReadOnlyPaths=/dev/shm /tmp."""
    mounts = f"""
        mount --bind {path.parent} {path.parent}; mount -t proc -o subset=pid proc /proc
        for each in / /tmp /dev/shm; do
            mount --rbind $each $each; mount -o remount,bind,ro $each
        done
        exec "$@"
    """
    code = """
from tests.integration.daemon.processes import http_get
metrics = dict(x.split()[:2] for x in http_get(Path(path), "/metrics").split("\\n") if " " in x)
assert abs(float(metrics["process_start_time_seconds"]) - Path(path).stat().st_mtime) < 120
assert float(metrics["pykvd_memory_usable_bytes"]) > float(metrics["pykvd_memory_used_bytes"])
"""
    program = python(at_entrance("open", {}, WORK + code), path)
    output("unshare", "-m", "sh", "-ec", mounts, "-", *HARDENED, *program)
    assert "cannot answer repeated reads from memory" in log_of(path)
