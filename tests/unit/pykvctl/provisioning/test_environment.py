"""Each `env` follows the hosts and the place of its folder, and keeps what the user wrote."""

import errno
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from pykvctl.provisioning import disk
from tests.harness.releases import released
from tests.integration.pykvctl.runner import run_cli

HOME = Path("pykvd-cluster")
A, B, C, BALANCER = (f"https://{host}:2379" for host in ("a", "b", "c", "balancer"))


@pytest.fixture(autouse=True)
def _at_home(home, monkeypatch):
    monkeypatch.chdir(home)


@pytest.fixture
def shop() -> Path:
    init("a", "b")
    init("--user-cert=shop")
    return HOME / "users/shop/env"


def init(*words: str) -> str:
    _, err, status = run_cli(["init", *words], {})
    assert status == 0, err
    return err.decode()


def value(file: Path, name: str = "ENDPOINTS") -> str:
    script = f'. "$0"; printf %s "$ETCDCTL_{name}"'
    return subprocess.check_output(["sh", "-c", script, file], text=True)


def edit(file: Path, name: str, text: str) -> None:
    file.write_text(re.sub(f"(?<=ETCDCTL_{name}=).*", text, file.read_text()))


@pytest.mark.parametrize("job", ["--refresh", "--renew", "--rotate-ca", "--user-cert=other"])
def test_init_in_a_copied_cluster_folder_updates_env_files_to_its_own_paths_and_hosts(shop, job):
    copy = shutil.copytree(HOME, Path("Bob's copy").resolve())
    init("--add", "::1", f"--dir={copy}")
    for host in "ab":
        shutil.rmtree(copy / "hosts" / host)
    copy = copy.rename(copy.with_name("moved again"))
    assert f"no longer list {A}, {B}" in init(job, f"--dir={copy}")
    for holder in (copy / "admin", copy / "users/shop"):
        assert value(holder / "env") == "https://[::1]:2379"
        for name, file in {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}.items():
            assert value(holder / "env", name) == str(holder / file)
    assert (value(shop), init("--refresh", f"--dir={copy}")) == (f"{A},{B}", "")


@pytest.mark.parametrize(("written", "expected"), [(f"{A},{B}", C), (BALANCER, BALANCER)])
def test_init_add_updates_env_file_endpoints_even_if_the_old_host_folders_were_deleted(
    shop, written, expected
):
    edit(shop, "ENDPOINTS", written)
    shutil.rmtree(HOME / "hosts")
    init("--add", "c")
    assert value(shop) == expected


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (BALANCER, BALANCER),
        (B, B),
        (A, f"{B},{C}"),
        ("a:2379", "a:2379"),
        (f'"{BALANCER},{B},{A}" # nearest first', f"{BALANCER},{B},{C}"),
        (f"${{OTHER:-{BALANCER}}}", BALANCER),
    ],
)
def test_init_refresh_keeps_hand_edited_endpoints_in_env_files(shop, written, expected):
    edit(shop, "ENDPOINTS", written)
    init("--add", "c")
    shutil.rmtree(HOME / "hosts/a")
    init("--refresh")
    assert value(shop) == expected


def test_init_refresh_keeps_hand_edited_paths_and_extra_lines_in_env_files(shop):
    edit(shop, "CACERT", "/etc/shop/ca.crt")
    edit(shop, "CERT", "/srv/users/shop/tls.crt")
    edit(shop, "KEY", '"$HOME/users/shop/tls.key"\n# note\nexport OTHER=1')
    before = shop.read_text()
    HOME.rename("moved")
    init("--refresh", "--dir=moved")
    assert Path("moved/users/shop/env").read_text() == before


def test_init_refresh_fixes_user_env_paths_in_a_copied_folder_despite_an_edited_admin_env(shop):
    copy = shutil.copytree(HOME, Path("copy").resolve())
    (copy / "admin/env").write_text((HOME / "admin/env").read_text().replace(HOME.name, "copy"))
    init("--refresh", "--dir=copy")
    assert value(copy / "users/shop/env", "KEY") == str(copy / "users/shop/tls.key")


def test_init_refresh_on_a_moved_read_only_folder_warns_instead_of_failing(shop, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EROFS, "Read-only file system")

    HOME.rename("mounted")
    monkeypatch.setattr(disk, "write", refuse)
    assert "admin/env is outdated" in init("--refresh", "--dir=mounted")


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.10.0"])
def test_init_refresh_updates_endpoints_and_paths_in_a_folder_from_an_older_release(home, release):
    def old_init(*words):
        command = [sys.executable, "-m", "pykvctl", "init", *words]
        subprocess.run(command, env={}, check=True, capture_output=True)

    released(release, home)
    old_init("a")
    old_init("--add", "b")
    shutil.rmtree(HOME / "hosts/a")
    if release == "0.10.0":  # only the history still knows the old host
        old_init("--refresh")
    moved = HOME.rename("moved").resolve()
    assert A in value(moved / "admin/env")
    init("--refresh", "--dir=moved")
    assert value(moved / "admin/env") == B
    assert value(moved / "admin/env", "KEY") == str(moved / "admin/tls.key")
