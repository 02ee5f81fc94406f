"""Commands for users and roles say so if access is not what their success suggests."""

import json
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

import pykvd
from pykvd.config.urls import URL
from tests.harness.certificates import CertificateAuthority
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli


class Operator:
    """Runs pykvctl on a plain port, or on a port that takes a certificate for root."""

    def __init__(self, home: Path) -> None:
        ca = CertificateAuthority(home)
        root = ca.issue("root")
        self.url, secure = (f"{each}://127.0.0.1:{free_port()}" for each in ("http", "https"))
        self.config = pykvd.Config(
            listen_client_urls=(URL.parse(self.url), URL.parse(secure)),
            advertise_client_urls=(URL.parse(self.url),),
            listen_peer_urls=(),
            cert_file=str(root.cert),
            key_file=str(root.key),
            trusted_ca_file=str(ca.file),
            client_cert_auth=True,
            bcrypt_cost=4,
        )
        self._certificate = (
            f"--endpoints={secure} --cacert={ca.file} --cert={root.cert} --key={root.key}"
        )

    def plain(self, command: str, status: int = 0) -> str:
        return self._run(f"{command} --endpoints={self.url}", status)

    def certified(self, command: str) -> str:
        return self._run(f"{command} {self._certificate}", 0)

    def _run(self, command: str, status: int) -> str:
        """Return standard error."""
        words = [*command.split(), "--command-timeout=60s", "--dial-timeout=60s"]
        _, errors, ended = run_cli(words, {}, b"typed\ntyped\n")
        assert ended == status, errors
        return errors.decode()


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Operator]:
    # On a busy machine the search for other roles would give up, and warn of that.
    monkeypatch.setattr("pykvctl.tasks.remaining_access.SEARCH_S", 600.0)
    monkeypatch.chdir(tmp_path)
    operator = Operator(tmp_path)
    with pykvd.serve(operator.config, data_dir="data"):
        yield operator


def test_user_add_warns_only_of_an_empty_password(operator: Operator) -> None:
    warning = operator.plain("user add root:")
    assert "root has an empty password" in warning
    assert "`pykvctl user passwd root`" in warning
    for healthy in ("a:secret", "b::", "c --no-password", "d --interactive=false"):
        assert operator.plain(f"user add {healthy}") == ""


def test_auth_init_warns_of_an_empty_root_password_which_cannot_log_in(operator: Operator) -> None:
    operator.plain("user add root:")
    assert "root has an empty password" in operator.plain("auth init")
    for password in ("", "\0"):
        login = json.dumps({"name": "root", "password": password}).encode()
        with pytest.raises(HTTPError) as refused:
            urlopen(f"{operator.url}/v3/auth/authenticate", login, 60)
        with refused.value as response:
            assert "has an empty password" in json.load(response)["message"]
    operator.certified("user passwd root")
    operator.plain("user list --user=root:typed")


def test_auth_init_names_a_rescue_that_works_if_root_has_no_password(operator: Operator) -> None:
    operator.plain("user add root --no-password")
    warning = operator.plain("auth init")
    assert "root has no password" in warning
    assert "The root password is lost" in warning
    for command in ("user add admin", "user grant-role admin root"):
        assert f"`pykvctl {command}`" in warning
        operator.certified(command)
    operator.plain("user list --user=admin:typed")


def test_auth_init_is_quiet_if_root_has_a_password(operator: Operator) -> None:
    operator.plain("user add root:secret")
    assert operator.plain("auth init") == ""


def test_auth_init_is_quiet_if_root_logs_in_by_certificate(operator: Operator) -> None:
    operator.plain("user add root --no-password")
    assert operator.certified("auth init") == ""


@pytest.mark.parametrize("old_prefix", ["/orders/", "/", "/orders/eu/"])
def test_revoke_permission_names_the_role_that_replace_passed_on(
    operator: Operator, old_prefix: str
) -> None:
    operator.certified("auth init")
    operator.certified(f"auth app shop {old_prefix}")
    operator.certified("auth app store /orders/ --replace shop")
    put = f"put /orders/eu/1 paid --user=store:{Path('store.password').read_text()}"
    warning = operator.certified("role revoke-permission store /orders/ --prefix")
    assert "user store still has access to these keys through the role shop" in warning
    assert "`pykvctl user revoke-role store shop`" in warning
    operator.plain(put)
    operator.certified("user revoke-role store shop")
    assert "permission denied" in operator.plain(put, status=1)


def test_revoke_permission_is_quiet_about_other_keys_other_users_and_root(
    operator: Operator,
) -> None:
    for command in (
        "auth init",
        "auth app shop /orders0/",
        "auth app store /orders/ --replace shop",
        "auth app billing /orders/",
        "user grant-role root store",
        "user grant-role root billing",
        "role grant-permission store read /orders/public/ --prefix",
    ):
        operator.certified(command)
    assert operator.certified("role revoke-permission store /orders/ --prefix") == ""


def test_revoke_permission_says_so_if_it_had_no_time_to_check_all_users(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pykvctl.tasks.remaining_access.SEARCH_S", 0.0)
    operator.plain("role add shop")
    said = []
    for user in ("first", "second"):
        operator.plain(f"user add {user}:secret")
        operator.plain("role grant-permission shop read key")
        said.append(operator.plain("role revoke-permission shop key"))
    assert said[0] == ""
    assert "checked only 1 of 2 users for other roles" in said[1]
