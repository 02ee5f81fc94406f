"""TLS: trust, certificates of clients, and servers that speak something else."""

from __future__ import annotations

import asyncio
import tempfile
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd.client import TLS, AsyncClient, Unavailable
from tests.harness import PYKVD, SecureServer, Server
from tests.harness.certificates import CertificateAuthority

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.client import Client
    from tests.harness import Kind
    from tests.integration.client.blocked import Making


@pytest.fixture(scope="module")
def authority() -> Iterator[CertificateAuthority]:
    with tempfile.TemporaryDirectory(prefix="pykvd-test-") as home:
        yield CertificateAuthority(Path(home))


@pytest.fixture(scope="module")
def secure(kind: Kind, authority: CertificateAuthority) -> Iterator[SecureServer]:
    """Knows only clients with a certificate of the authority."""
    pair = authority.issue("server")
    flags = [
        f"--cert-file={pair.cert}",
        f"--key-file={pair.key}",
        f"--trusted-ca-file={authority.file}",
        "--client-cert-auth=true",
    ]
    with tempfile.TemporaryDirectory(prefix="pykvd-test-") as home:
        server = SecureServer(kind, Path(home), flags)
        try:
            server.start()
            yield server
        finally:
            server.kill()


@pytest.fixture
def tls(authority: CertificateAuthority) -> TLS:
    pair = authority.issue("client")
    return TLS(ca=authority.file, cert=pair.cert, key=pair.key)


@pytest.fixture(params=["scheme", "no scheme"])
def trusted(make: Making, secure: SecureServer, tls: TLS, request: pytest.FixtureRequest) -> Client:
    endpoint = secure.url if request.param == "scheme" else secure.endpoint
    return make(endpoint, tls=tls)


def test_puts_gets_watches_and_locks_work_over_tls(trusted: Client, name: str) -> None:
    with trusted.watch(name) as watch:
        trusted.put(name, b"x" * 1_000_000)
        assert len(watch.get(timeout=10).value) == 1_000_000
    found = trusted.get(name)
    assert found is not None
    assert len(found.value) == 1_000_000
    with trusted.lock(name):
        pass


@pytest.mark.parametrize("trust", ["nobody", "another", "no certificate"])
def test_an_untrusted_server_certificate_raises_unavailable_before_any_write(
    make: Making, secure: SecureServer, authority: CertificateAuthority, tmp_path: Path, trust: str
) -> None:
    tls = TLS(ca=authority.file)
    if trust == "another":
        tls = TLS(ca=CertificateAuthority(tmp_path).file)
    client = make(secure.url, tls=None if trust == "nobody" else tls)
    with pytest.raises(Unavailable) as refused:
        client.put("k", "v", timeout=1)
    assert not refused.value.maybe_applied


def test_an_expired_client_certificate_raises_and_its_renewed_file_is_reloaded(
    make: Making, secure: SecureServer, authority: CertificateAuthority, name: str
) -> None:
    pair = authority.issue("renewing", ends=-timedelta(hours=1))
    client = make(secure.url, tls=TLS(ca=authority.file, cert=pair.cert, key=pair.key))
    with pytest.raises(Unavailable, match=r"the server refused our certificate: (.* expired|bad)"):
        client.put(name, "v", timeout=1)
    authority.issue("renewed").copy_to(pair)
    client.put(name, "v")


def test_a_client_that_trusts_only_the_intermediate_ca_connects(
    make: Making, kind: Kind, authority: CertificateAuthority, tmp_path: Path
) -> None:
    lesser = CertificateAuthority(authority.directory, "lesser", signed_by=authority)
    pair = lesser.issue("by lesser")
    server = SecureServer(kind, tmp_path, [f"--cert-file={pair.cert}", f"--key-file={pair.key}"])
    try:
        server.start()
        make(server.url, tls=TLS(ca=lesser.file)).put("k", "v")
    finally:
        server.kill()


def test_closing_an_async_tls_client_just_after_its_server_dies_raises_nothing(authority, tmp_path):
    pair = authority.issue("dying")
    server = SecureServer(PYKVD, tmp_path, [f"--cert-file={pair.cert}", f"--key-file={pair.key}"])

    async def close_after(steps, client):
        for _ in range(steps):
            await asyncio.sleep(0)
        await client.close()

    async def main():
        clients = [AsyncClient(server.url, tls=TLS(ca=authority.file)) for _ in range(8)]
        for client in clients:
            await client.put("k", "v")
        server.kill()
        return await asyncio.gather(*map(close_after, range(8), clients), return_exceptions=True)

    try:
        server.start()
        assert asyncio.run(main()) == [None] * 8
    finally:
        server.kill()


def test_a_wrong_tls_server_name_is_refused_and_the_right_name_accepted(
    make: Making, secure: SecureServer, tls: TLS
) -> None:
    wrong = TLS(ca=tls.ca, cert=tls.cert, key=tls.key, server_name="somebody.else")
    with pytest.raises(Unavailable):
        make(secure.url, tls=wrong).get("k", timeout=1)
    right = TLS(ca=tls.ca, cert=tls.cert, key=tls.key, server_name="localhost")
    make(secure.url, tls=right).get("k")


def test_a_tls_client_with_verify_off_connects_without_a_trusted_ca(
    make: Making, secure: SecureServer, tls: TLS
) -> None:
    make(secure.url, tls=TLS(cert=tls.cert, key=tls.key, verify=False)).get("k")


def test_plain_text_to_a_tls_port_and_tls_to_a_plain_port_raise_unavailable(
    make: Making, secure: SecureServer, server: Server, tls: TLS
) -> None:
    for endpoint, settings in [(f"http://{secure.endpoint}", None), (server.endpoint, tls)]:
        with pytest.raises(Unavailable) as refused:
            make(endpoint, tls=settings).put("k", "v", timeout=1)
        assert not refused.value.maybe_applied


def test_missing_tls_files_raise_a_value_error_that_names_them(
    tmp_path: Path, make: Making
) -> None:
    with pytest.raises(ValueError, match="cert and key"):
        TLS(cert="cert.pem")
    for tls in (TLS(ca=tmp_path / "none.pem"), TLS(cert=tmp_path / "none.pem", key="none.pem")):
        with pytest.raises(ValueError, match=r"^tls: .*none.pem: .*(No such file|not found)"):
            make("https://127.0.0.1:1", tls=tls)
