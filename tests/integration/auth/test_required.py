"""--require-auth: a cluster that was neither set up nor restored serves only root."""

from pathlib import Path

import pytest

import pykvd
from pykvd.client import TLS, Client, errors
from pykvd.config import ConfigError
from tests.harness import free_port
from tests.harness.certificates import CertificateAuthority


def test_applications_are_served_only_while_auth_is_on(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    own, url = ca.issue("member"), f"https://127.0.0.1:{free_port()}"
    config = pykvd.Config(
        require_auth=True,
        client_cert_auth=True,
        trusted_ca_file=ca.file,
        cert_file=own.cert,
        key_file=own.key,
        listen_client_urls=url,
        advertise_client_urls=url,
        listen_peer_urls="",
    )

    def client(name: str) -> Client:
        pair = ca.issue(name)
        return Client(url, tls=TLS(ca=str(ca.file), cert=str(pair.cert), key=str(pair.key)))

    def assert_refused() -> None:
        for call in (
            lambda: shop.put("/shop/a", "lost"),
            lambda: shop.get("/shop/a", timeout=2),
            lambda: list(shop.maintenance.snapshot()),
            lambda: shop.auth.add_role("mine"),
        ):
            with pytest.raises(errors.Unavailable, match="pykvctl auth init"):
                call()

    server = pykvd.serve(config, data_dir=tmp_path / "data")
    with server, client("root") as root, client("shop") as shop:
        root.put("/shop/a", "1")
        assert_refused()
        for name in ("root", "shop"):
            root.auth.add_user(name, "secret")
            root.auth.grant_role(name, "root")
        root.auth.enable()
        assert shop.get_text("/shop/a") == "1"
        root.auth.disable()
        assert_refused()


def test_it_needs_client_certificates() -> None:
    with pytest.raises(ConfigError, match="--require-auth needs --client-cert-auth"):
        pykvd.Config(require_auth=True).validate()
