"""--require-auth: a cluster that was neither set up nor restored serves only root."""

from pathlib import Path

import pytest

import pykvd
from pykvd.client import TLS, Client, errors
from pykvd.config import ConfigError
from tests.harness import PYKVD, free_port, running
from tests.harness.certificates import CertificateAuthority


@pytest.mark.parametrize("workers", [0, 1])
def test_require_auth_refuses_non_root_clients_while_auth_is_disabled(
    tmp_path: Path, workers: int
) -> None:
    ca = CertificateAuthority(tmp_path)
    own, url = ca.issue("member"), f"https://127.0.0.1:{free_port()}"
    flags = [
        *("--require-auth", "--client-cert-auth", f"--trusted-ca-file={ca.file}"),
        *(f"--cert-file={own.cert}", f"--key-file={own.key}", f"--workers={workers}"),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--bcrypt-cost=4"),
    ]

    def client(name: str) -> Client:
        pair = ca.issue(name)
        return Client(url, tls=TLS(ca=str(ca.file), cert=str(pair.cert), key=str(pair.key)))

    def assert_refused() -> None:
        for call in (
            lambda: shop.put("/shop/a", "lost"),
            lambda: shop.get("/shop/a", timeout=2),
            lambda: list(shop.maintenance.snapshot(timeout=2)),
            lambda: shop.auth.add_role("mine"),
        ):
            with pytest.raises(errors.Unavailable, match="pykvctl auth init"):
                call()

    with running(PYKVD, flags), client("root") as root, client("shop") as shop:
        root.put("/shop/a", "1")
        # Twice, so that a worker would have it in its cache.
        assert root.get_text("/shop/a") == root.get_text("/shop/a") == "1"
        assert_refused()
        for name in ("root", "shop"):
            root.auth.add_user(name, "secret")
            root.auth.grant_role(name, "root")
        root.auth.enable()
        assert shop.get_text("/shop/a") == "1"
        root.auth.disable()
        assert_refused()


def test_require_auth_without_client_cert_auth_is_a_config_error() -> None:
    with pytest.raises(ConfigError, match="--require-auth needs --client-cert-auth"):
        pykvd.Config(require_auth=True).validate()
