"""Certificates that etcd accepts and OpenSSL by itself does not; those that stay refused."""

import re
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

import pykvd
from pykvd.client import TLS
from pykvd.client.wire.tls import verifying_context
from tests.harness import ServerError
from tests.harness.certificates import CLIENT, DAY, SERVER, CertificateAuthority, Pair
from tests.integration.tls.processes import SecureServer, key_flags, run, secure, secure_cluster

#: `keyUsage=keyEncipherment,dataEncipherment`, as in the openssl recipe of Kubernetes.
ENCIPHERING = x509.KeyUsage(False, False, True, True, False, False, False, False, False)
ANY = (ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE,)


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority(tmp_path_factory.mktemp("usage"))


@pytest.fixture(scope="module", params=["enciphering", "any"])
def odd(request: pytest.FixtureRequest) -> dict:
    """Arguments of `CertificateAuthority.issue`."""
    if request.param == "any":
        return {"usages": ANY}
    return {"key_usage": ENCIPHERING, "key": rsa.generate_private_key(65537, 2048)}


@pytest.fixture(scope="module")
def server(ca: CertificateAuthority, odd: dict) -> Iterator[SecureServer]:
    flags = f"--trusted-ca-file={ca.file}", f"--client-crl-file={ca.revoke(13)}"
    with secure(*key_flags(ca.issue("server", hosts=["127.0.0.1"], **odd)), *flags) as server:
        yield server


def put(server: SecureServer, ca: CertificateAuthority, pair: Pair, **options: str) -> None:
    tls = TLS(ca=ca.file, cert=pair.cert, key=pair.key, **options)
    with pykvd.Client(server.url, tls=tls) as client:
        client.put("a", "b")


def pykvctl(url: str, ca: CertificateAuthority, pair: Pair, *words: str):
    files = f"--cacert={ca.file}", f"--cert={pair.cert}", f"--key={pair.key}"
    return run("pykvctl", f"--endpoints={url}", *files, *words, check=False)


def test_certificates_with_unusual_key_usage_that_etcd_accepts_are_accepted(
    server: SecureServer, ca: CertificateAuthority, odd: dict
) -> None:
    pair = ca.issue("client", **odd)
    put(server, ca, pair)
    done = pykvctl(server.url, ca, pair, "--command-timeout=50s", "get", "a")
    assert (done.returncode, done.stdout) == (0, "a\nb\n")


def test_certs_with_unusual_key_usage_are_still_refused_if_expired_revoked_or_untrusted(
    server: SecureServer, ca: CertificateAuthority, odd: dict, tmp_path: Path
) -> None:
    def refused(pair: Pair, trusted: CertificateAuthority = ca, name: str = "127.0.0.1") -> bool:
        context = TLS(ca=trusted.file, cert=pair.cert, key=pair.key).context
        context.set_alpn_protocols(["http/1.1"])
        try:
            url = f"https://{name}:{server.client_port}/version"
            urllib.request.urlopen(url, context=context, timeout=60).close()
        except OSError:
            return True
        return False

    good, other = ca.issue("good", **odd), CertificateAuthority(tmp_path)
    assert not refused(good)
    assert refused(other.issue("foreign", **odd))
    assert refused(ca.issue("expired", **odd, begins=-2 * DAY, ends=-DAY))
    assert refused(ca.issue("revoked", **odd, serial=13))
    assert refused(ca.issue("for-servers", **odd | {"usages": [SERVER]}))
    assert refused(good, trusted=other)
    assert refused(good, name="localhost")


@pytest.mark.long
def test_pykvctl_refuses_a_server_certificate_with_the_wrong_name_or_ca(
    server: SecureServer, ca: CertificateAuthority, tmp_path: Path
) -> None:
    pair = ca.issue("plain")
    for url, trusted in (
        (f"https://localhost:{server.client_port}", ca),
        (server.url, CertificateAuthority(tmp_path)),
    ):
        done = pykvctl(url, trusted, pair, "--command-timeout=3s", "get", "a")
        assert done.returncode
        assert "failed to verify certificate" in done.stderr


def test_a_server_certificate_with_only_client_key_usage_is_refused_by_clients(
    ca: CertificateAuthority,
) -> None:
    with secure(*key_flags(ca.issue("for-clients", usages=[CLIENT]))) as server:
        context = verifying_context(ca.file)
        with pytest.raises(OSError, match="certificate purpose"):
            urllib.request.urlopen(server.url, context=context, timeout=60)


@pytest.mark.long
def test_peers_accept_certificates_with_unusual_key_usage(
    ca: CertificateAuthority, odd: dict
) -> None:
    flags = *key_flags(ca.issue("peer", **odd), "peer-"), f"--peer-trusted-ca-file={ca.file}"
    with secure_cluster(lambda _: flags, ["n1", "n2"]) as cluster:
        cluster.start()
        assert cluster.leader()


def test_a_1024_bit_rsa_certificate_is_reported_by_flag_and_subject_at_startup(
    ca: CertificateAuthority, tmp_path: Path
) -> None:
    short = rsa.generate_private_key(65537, 1024)
    text = "is refused: its RSA key has 1024 bits; at least 2048 are needed"
    flags = key_flags(ca.issue("short", key=short))
    with pytest.raises(ServerError, match=f"--cert-file: .*CN=short.* {text}"), secure(*flags):
        pass
    weak = CertificateAuthority(tmp_path, "weak", key=short)
    with secure(*key_flags(ca.issue("long")), f"--trusted-ca-file={weak.file}") as server:
        assert re.search(f"--trusted-ca-file: .*CN=weak.* {text}", server.log_text())


def test_the_certificate_expiry_metric_updates_when_the_certificate_file_is_renewed(
    ca: CertificateAuthority,
) -> None:
    pair, trusted = ca.issue("renewed"), f"--peer-trusted-ca-file={ca.file}"
    with secure(*key_flags(pair), trusted, "--peer-auto-tls") as server:

        def days() -> dict[str, int]:
            context = verifying_context(ca.file)
            with urllib.request.urlopen(f"{server.url}/metrics", context=context) as page:
                found = re.findall(r'_expiry_\w+\{flag="(.*?)".*\} (\S+)', page.read().decode())
            return {flag: round((float(at) - time.time()) / 86400) for flag, at in found}

        assert days() == {"cert-file": 1, "peer-trusted-ca-file": 10, "peer-auto-tls": 365}
        ca.issue("newer", ends=5 * DAY).copy_to(pair)
        assert days()["cert-file"] == 5
