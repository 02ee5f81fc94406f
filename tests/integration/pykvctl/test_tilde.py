"""Every path option expands `~` as `pykvd.open` does. The walks make a new option join."""

import asyncio
import inspect
import os
import re
import subprocess
import sys
from dataclasses import fields
from pathlib import Path

import pytest

import pykvd
from pykvctl.commands import ROOT
from pykvctl.options.global_flags import GLOBAL_OPTIONS, from_environment
from pykvctl.options.usage import leaves
from pykvd import backup
from pykvd.common.flags.values import STRING, PathType
from pykvd.config.catalog import OPTIONS
from pykvd.config.options import PATH
from pykvd.config.paths import with_absolute_paths, with_home_expanded
from pykvd.logs import open_log
from pykvd.proxy.commands import gateway, grpc_proxy
from pykvd.proxy.front import FrontOptions
from tests.harness import free_port, wait_until
from tests.harness.public_names import public_objects
from tests.integration.daemon.disks import has_backup
from tests.integration.pykvctl.runner import run_cli

#: The name or the help of an option that may be a path.
LIKE_A_PATH = re.compile(
    r"(?i)(\b|_)(paths?|files?|dir|directory|folder|(ca)?cert|certificate|bundle|ca)(\b|_)|[-_]key$"
)


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in ("home", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


def is_like_a_path(name, text):
    return bool(LIKE_A_PATH.search(name) or LIKE_A_PATH.search(text or ""))


def test_every_path_flag_of_pykvctl_expands_a_tilde(home):
    flags = {("", each) for each in GLOBAL_OPTIONS}
    for name, _ in leaves(ROOT):
        command = ROOT
        for word in name.split():
            command = command.get_command(None, word)
        flags |= {(name, each) for each in command.params if each not in GLOBAL_OPTIONS}
    paths = [each for _, each in flags if isinstance(each.type, PathType)]
    assert {each.type.parse("~/name") for each in paths} == {f"{home}/name"}
    assert from_environment({}, {"ETCDCTL_CACERT": "~/ca"}) == {"cacert": f"{home}/ca"}
    texts = [(name, each) for name, each in flags if each.type is STRING]
    # Any other must get the type PATH or DATA_DIR.
    assert {
        f"{name} {each.long}" for name, each in texts if is_like_a_path(each.long, each.help)
    } == {
        "export --format",
        "init --backup-to",  # on the hosts, and absolute
        "init --user-cert",
    }


def test_every_path_option_of_the_server_expands_a_tilde(home):
    names = [each.name for each in fields(pykvd.Config)]
    options = [OPTIONS[name.replace("_", "-")] for name in names]
    given = {each.field_name: "~/name" for each in options if each.kind is PATH}
    given |= {"backup_to": "~/name", "log_outputs": "~/name", "auth_token": "jwt,priv-key=~/name"}
    for convert in (with_home_expanded, with_absolute_paths):
        flags = convert(pykvd.Config(**given)).as_flags()
        assert [name for name in given if f"{home}/name" not in flags[name.replace("_", "-")]] == []
    texts = [each for each in options if each.kind.name in {"string", "list"}]
    # Any other must get the kind PATH.
    others = {each.field_name for each in texts if is_like_a_path(each.flag, each.help)}
    assert others - given.keys() == {
        *("client_cert_allowed_hostname", "peer_cert_allowed_hostname", "peer_cert_allowed_cn"),
        *("backend_bbolt_freelist_type", "discovery"),
    }


def test_every_path_flag_of_the_proxies_expands_a_tilde(home):
    def paths(group):
        flags = [each for each in group.commands["start"].params if each.type is STRING]
        return {each.name for each in flags if is_like_a_path(each.long, each.help)}

    names = paths(grpc_proxy) | {"key"}
    options = FrontOptions(**dict.fromkeys(names, "~/name"))
    assert {getattr(options, name) for name in names} == {f"{home}/name"}
    assert paths(gateway) == {"trusted_ca_file"}


def python_parameters():
    """`function.parameter` of all public paths, except the options of `Config`."""
    for _, found in public_objects():
        members = vars(found).values() if inspect.isclass(found) else [found]
        for function in (getattr(each, "__func__", each) for each in members):
            if not inspect.isfunction(function) or re.match("_(?!_init)", function.__name__):
                continue
            for each in inspect.signature(function).parameters.values():
                if "Path" in str(each.annotation) or re.fullmatch(
                    r"path|place|\w+_(dir|file)", each.name
                ):
                    yield f"{function.__qualname__.removesuffix('.__init__')}.{each.name}"


def test_the_tilde_tests_cover_every_path_parameter_of_the_python_api():
    tried = {
        *("open.path", "open_async.path", "serve.data_dir", "Server.data_dir", "open_log.outputs"),
        *("serve_cluster.data_dir", "BackgroundCluster.data_dir", "Config.from_file.path"),
        *("TLS.ca", "TLS.cert", "TLS.key", "Target.data_dir", "Target.wal_dir"),
        *("Maintenance.save_snapshot.path", "restore_snapshot.path", "list.place"),
        "retire.place",
        *(
            f"{call}.{name}"
            for call in ("prune", "read", "restore", "verify")
            for name in ("place", "key_file")
        ),
    }
    no_options = {
        *("DataDirLockedError.path", "URL.path", "Upstream.stream_at.path"),
        *(
            f"{name}.{call}.path"
            for name in ("Transport", "AsyncTransport", "GrpcioTransport", "Upstream")
            for call in ("stream", "unary")
        ),
    }
    assert set(python_parameters()) == tried | no_options


def test_server_and_client_path_parameters_expand_a_tilde(home):
    async def open_async():
        await (await pykvd.open_async("~/async")).wait_stopped()

    pykvd.open("~/open").wait_stopped()
    asyncio.run(open_async())
    with pykvd.serve(pykvd.Config(wal_dir="~/wal"), data_dir="~/serve", port=0):
        pass
    with pykvd.serve_cluster(1, data_dir="~/cluster"), open_log(outputs=["~/log"]):
        pass
    made = {"open", "async", "wal", "serve", "cluster", "log"}
    assert (set(os.listdir(home)), os.listdir()) == (made, [])
    (home / "config.yml").write_text("name: found")
    assert pykvd.Config.from_file("~/config.yml").name == "found"
    tls = pykvd.client.TLS("~/name", Path("~/name"), "~/name")
    assert {tls.ca, tls.cert, tls.key} == {f"{home}/name"}


def test_backup_paths_expand_a_tilde_in_python_and_on_the_command_line(home):
    (home / "key").write_text("ab" * 32)
    config = pykvd.Config(backup_to="~/archive", backup_key_file="~/key")
    with pykvd.serve(config, data_dir="~/data", port=0) as server, server.client() as client:
        client.put("k", "v")
        wait_until(lambda: has_backup("~/archive"), "the first backup")
        client.maintenance.save_snapshot("~/python.db")
        for command in (
            *("snapshot save ~/saved.db", "snapshot status ~/saved.db"),
            *("snapshot convert ~/saved.db ~/etcd.db", "snapshot salvage ~/saved.db ~/rest.db"),
            *("export k ~/keys.yaml", "import ~/keys.yaml", "backup list ~/archive"),
        ):
            _, err, status = run_cli([f"--endpoints={server.endpoint}", *command.split()], {})
            assert status == 0, err
    assert backup.verify("~/archive", key_file="~/key").problems == ()
    assert backup.read("~/archive", key_file="~/key")[0].revision
    assert backup.prune("~/archive", "7d", dry_run=True, key_file="~/key") == []
    with pytest.raises(backup.ArchiveError, match="no timeline 'x'; it has: "):
        backup.retire("~/archive", "x", successor="y")
    backup.restore("~/archive", backup.Target(data_dir=Path("~/one")), key_file="~/key")
    backup.restore_snapshot(
        "~/python.db", backup.Target(data_dir=Path("~/two"), wal_dir=Path("~/w"))
    )
    assert ({"one", "two", "w"} - set(os.listdir(home)), os.listdir()) == (set(), [])


def test_the_pykvd_command_expands_a_tilde_in_its_data_and_log_paths(home):
    url = f"http://127.0.0.1:{free_port()}"
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    flags += [f"--listen-peer-urls=http://127.0.0.1:{free_port()}"]
    flags += ["--data-dir=~/data", "--log-outputs=~/log"]
    with subprocess.Popen([sys.executable, "-m", "pykvd", *flags]) as server:
        try:
            wait_until(lambda: os.listdir() or (home / "data/member").exists(), "the directory")
        finally:
            server.kill()
    assert (set(os.listdir(home)), os.listdir()) == ({"data", "log"}, [])


def test_restore_with_replace_expands_a_tilde_and_warns_if_no_store_existed_at_the_path(home):
    def restore(data_dir):
        words = f"snapshot restore b.db --data-dir={data_dir} --replace"
        _, err, status = run_cli(words.split(), {})
        assert status == 0, err
        return "Warning: replaced nothing" in err.decode()

    with pykvd.serve(data_dir="~/app") as server, server.client() as client:
        client.maintenance.save_snapshot("b.db")
    assert (restore("~/app"), os.listdir()) == (False, ["b.db"])
    assert restore("./~/app")
    # From now on a store has that very name, and `open` means it too.
    assert (restore("~/app"), len(os.listdir("~/app")), len(os.listdir(home / "app"))) == (
        False,
        2,
        2,
    )
