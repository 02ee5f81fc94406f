"""`auth init` and `auth app`, with the certificates of `init` and with passwords."""

import os
import shutil
import subprocess
from functools import partial
from pathlib import Path
from urllib.parse import unquote

import pytest

import pykvd
from pykvd.client import Client, errors
from pykvd.config.urls import URL
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def ctl(environ: dict[str, str], *words: str, status: int = 0) -> tuple[str, str]:
    out, err, ended = run_cli([*words, "--command-timeout=60s", "--dial-timeout=60s"], environ)
    assert ended == status, err
    return out.decode(), err.decode()


def exported(script: str) -> dict[str, str]:
    """The variables that a shell has after a script."""
    command = ["sh", "-ec", f"{script}\nenv"]
    lines = subprocess.check_output(command, env={"PATH": os.defpath}, text=True).splitlines()
    return dict(line.split("=", 1) for line in lines if line.startswith(("ETCDCTL_", "PYKVD_")))


def assert_confined(environ: dict[str, str]) -> None:
    with Client.from_env(environ, timeout=60) as shop:
        shop.put("/shop/a", "1")
        assert shop.get_text("/shop/a") == "1"
        with pytest.raises(errors.PermissionDenied):
            shop.get("/shopping")


def initialised() -> tuple[Path, pykvd.Config, dict[str, str], dict[str, str]]:
    """The folder of `init`, a member's settings, and the variables of its address and of root."""
    ctl({}, "init", "127.0.0.1", "--dir", "a folder's name")
    home, url = Path("a folder's name"), f"https://127.0.0.1:{free_port()}"
    config = pykvd.Config(
        listen_client_urls=(URL.parse(url),),
        advertise_client_urls=(URL.parse(url),),
        listen_peer_urls=(),
        cert_file=f"{home}/hosts/127.0.0.1/tls.crt",
        key_file=f"{home}/hosts/127.0.0.1/tls.key",
        trusted_ca_file=f"{home}/hosts/127.0.0.1/ca.crt",
        client_cert_auth=True,
        bcrypt_cost=4,
    )
    here = {"ETCDCTL_ENDPOINTS": url}
    root = exported((home / "admin/env").read_text()) | here
    return home, config, here, root


def test_auth_app_with_certificates_confines_an_application_to_its_prefix() -> None:
    home, config, here, root = initialised()
    with pykvd.serve(config, data_dir="data"):
        assert "auth is off" in ctl(root, "auth", "app", "shop", "/shop/")[1]
        ctl(root, "auth", "init")
        assert (home / "admin/root.password").stat().st_mode & 0o777 == 0o600
        printed = ctl(root, "auth", "app", "shop", "/shop/")
        assert_confined(exported(printed[0]) | here)
        address, _, credentials = exported(printed[0])["PYKVD_URL"].partition("?credentials=")
        assert address == "pykvds://127.0.0.1:2379"
        shutil.copytree(unquote(credentials), "copied")
        moved = here["ETCDCTL_ENDPOINTS"].replace("https", "pykvds")
        with pykvd.connect(f"{moved}?credentials=copied&namespace=/shop/&timeout=60") as db:
            assert db.get_text("a") == "1"
        assert (
            ctl({}, "--url", f"{moved}?credentials=copied&namespace=/shop/", "get", "a")[0]
            == "a\n1\n"
        )
        assert f'?credentials={credentials}&namespace=/shop/"' in printed[0]

        status, key = ctl(root, "auth", "status"), (home / "users/shop/tls.key").read_bytes()
        assert "already" in ctl(root, "auth", "init")[0]
        assert ctl(root, "auth", "app", "shop", "/shop/") == printed
        assert ctl(root, "auth", "status") == status
        assert (home / "users/shop/tls.key").read_bytes() == key

        warnings = ctl(root, "auth", "app", "shop", "/cart", "--any-prefix")[1]
        assert "further permissions" in warnings
        shop = exported(printed[0]) | here
        assert "permission denied" in ctl(shop, "auth", "app", "other", "/o/", status=1)[1]
        assert not (home / "users/other").exists()


def test_a_user_created_by_auth_app_can_use_queues_without_permission_denied_log_lines(
    caplog: pytest.LogCaptureFixture,
) -> None:
    _, config, here, root = initialised()
    with pykvd.serve(config, data_dir="data"):
        ctl(root, "auth", "init")
        environ = exported(ctl(root, "auth", "app", "shop", "/shop/")[0]) | here
        caplog.clear()
        with Client.from_env(environ, timeout=60) as shop:
            shop.priority_queue("/shop/mail").put("a", 1)
            assert shop.priority_queue("/shop/mail").get(blocking=False) == b"a"
            tasks = shop.namespace("/shop/").queue("tasks")
            tasks.put("later", delay=600)
            with pytest.raises(errors.QueueEmpty):
                tasks.get(blocking=False)
            whole = shop.queue("/shop/tasks")
            whole.put_many(["fails", "waits"])
            whole.put("later", delay=600)
            with pytest.raises(KeyError), whole.claim(attempts=1):
                raise KeyError
            assert whole.counts() == (1, 0, 2, 1)
            assert "request denied" not in caplog.text
            with pytest.raises(errors.PermissionDenied, match="/other/tasks#/"):
                shop.queue("/other/tasks").failed()
            assert "request denied" in caplog.text


def test_auth_app_guides_the_replacement_of_a_leaked_certificate() -> None:
    home, config, here, root = initialised()
    app = partial(ctl, root, "auth", "app")
    with pykvd.serve(config, data_dir="data"):
        ctl(root, "auth", "init")
        printed, warnings = app("shop", "/shop/")
        assert not warnings
        lost = exported(printed) | here
        app("shop", "/cart/")
        out, err, status = run_cli(["user", "passwd", "shop", "--interactive=false"], root, b"pw\n")
        assert (out, status) == (b"", 1)
        assert b"pykvctl ui" in err
        ctl(root, "user", "revoke-role", "shop", "shop")
        assert "whoever has its certificate" in app("shop", "/shop/")[1]

        assert "no user" in app("other", "/shop/", "--replace=typo", status=1)[1]
        for _ in range(2):
            new = exported(app("shop-2", "/shop/", "--replace", "shop")[0]) | here
            assert_confined(new)
            ctl(new, "put", "/cart/a", "1")
        assert "choose a new name" in app("shop", "/shop/", status=1)[1]
        shutil.move(home / "users/shop", "moved")
        assert "choose a new name" in app("shop", "/shop/", status=1)[1]
        shutil.move("moved", home / "users/shop")
        assert ctl(root, "user", "list")[0].split() == ["root", "shop-2"]
        assert "permission denied" in ctl(lost, "lease", "grant", "60", status=1)[1]

        assert "if one was lost" in ctl(root, "user", "add", "shop", "--no-password")[1]
        ctl(root, "user", "delete", "shop")
        ctl(root, "role", "delete", "shop")
        assert "if one was lost" in app("shop", "/shop/")[1]


def test_auth_app_prints_two_urls_that_work_with_any_password() -> None:
    with pykvd.serve(pykvd.Config(bcrypt_cost=4), data_dir="data", port=0) as server:
        guest = {"ETCDCTL_ENDPOINTS": server.endpoint}
        ctl(guest, "auth", "init")
        root = guest | {"ETCDCTL_USER": f"root:{Path('root.password').read_text().strip()}"}
        Path("shop.password").write_text("a/b+#?%20 @:,$HOME'\"\\né" + "=" * 40 + "\n")
        printed = ctl(root, "auth", "app", "shop", "/shop & $co/")[0]
        whole = exported(printed)["PYKVD_URL"]
        inside = exported(printed.replace("# export", "export"))["PYKVD_URL"]
        with pykvd.connect(whole) as db:
            db.put("/shop & $co/a", "1", timeout=60)
        assert ctl({"PYKVD_URL": inside}, "get", "a")[0] == "a\n1\n"
        assert "namespace=" not in ctl(root, "auth", "app", "other", "/other", "--any-prefix")[0]

        # The rotation of a password, as the manual describes it.
        new = exported(ctl(root, "auth", "app", "shop2", "/shop & $co/")[0])["PYKVD_URL"]
        assert ctl({}, "--url", new, "get", "/shop & $co/a") == ctl(
            {}, "--url", whole, "get", "/shop & $co/a"
        )
        ctl(root, "auth", "app", "shop2", "/shop & $co/", "--replace", "shop")
        ctl({}, "--url", new, "get", "/shop & $co/a")
        ctl({}, "--url", whole, "get", "/shop & $co/a", status=2)
        ctl({"PYKVD_URL": whole}, "--user", root["ETCDCTL_USER"], "user", "list")


def test_auth_init_sets_up_passwords_and_can_be_rerun_after_an_interruption() -> None:
    config = pykvd.Config(bcrypt_cost=4)
    with pykvd.serve(config, data_dir="data", port=0) as server:
        guest = {"ETCDCTL_ENDPOINTS": server.endpoint}
        Path("root.password").write_text("written before\n")
        ctl(guest, "role", "add", "root")
        ctl(guest, "auth", "init")
        assert "already" in ctl(guest, "auth", "init")[0]

        root = guest | {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "written before"}
        printed = ctl(root, "auth", "app", "shop", "/shop/")
        assert ctl(root, "auth", "app", "shop", "/shop/") == printed
        assert Path("shop.password").read_text().strip() not in printed[0]
        assert_confined(exported(printed[0]))
        with pykvd.connect(exported(printed[0])["PYKVD_URL"]) as db:
            assert db.get_text("/shop/a", timeout=60) == "1"

        ctl(root, "user", "delete", "shop")
        assert "old password" in ctl(root, "auth", "app", "shop", "/shop/", status=1)[1]
        Path("shop.password").unlink()
        assert_confined(exported(ctl(root, "auth", "app", "shop", "/shop/")[0]))

        ctl(root, "auth", "disable")
        Path("root.password").unlink()
        assert "keeps its password" in ctl(guest, "auth", "init")[0]
        assert not Path("root.password").exists()
        ctl(root, "user", "list")


@pytest.mark.parametrize(
    "words",
    [
        ("shop",),
        ("shop", ""),
        ("t1", "/tenants/1"),
        ("root", "/a/"),
        ("pykvd-member", "/a/"),
        ("../x", "/a/"),
        ("a", "/a/", "--replace=a"),
        ("a", "/a/", "--replace=root"),
    ],
)
def test_auth_app_refuses_invalid_arguments_before_contacting_a_server(
    words: tuple[str, ...],
) -> None:
    ctl({"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"}, "auth", "app", *words, status=128)
