"""Other people's clients, and ours, against a server process with TLS."""

from __future__ import annotations

import socket
import ssl
import time
from typing import TYPE_CHECKING

import grpc
import pytest

from tests.harness.certificates import CertificateAuthority
from tests.harness.listener import listening
from tests.harness.server import ServerError
from tests.integration.pykvctl.transcript import without_hint
from tests.integration.tls.processes import (
    SecureServer,
    key_flags,
    put_and_get,
    run,
    secure,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.integration.tls.conftest import Papers

CERTIFICATE_REQUIRED = "error reading server preface: remote error: tls: certificate required"
UNTRUSTED = "x509: certificate signed by unknown authority"


@pytest.fixture(scope="module")
def verifying(papers: Papers) -> Iterator[SecureServer]:
    """A server that wants certificates."""
    crl = papers.ca.revoke(papers.clients["revoked"].serial, file="process.crl")
    with secure(
        *key_flags(papers.server),
        f"--trusted-ca-file={papers.ca.file}",
        "--client-cert-auth",
        f"--client-crl-file={crl}",
    ) as server:
        yield server


@pytest.fixture(scope="module")
def open_to_all(papers: Papers) -> Iterator[SecureServer]:
    """A server that asks for none."""
    with secure(*key_flags(papers.server)) as server:
        yield server


def test_grpcio_is_served_only_with_a_valid_client_certificate(
    papers: Papers, verifying: SecureServer
) -> None:
    assert put_and_get(verifying.endpoint, papers.ca, papers.alice) == b"b"
    for name in (None, "stranger", "expired", "not yet valid", "server only", "revoked"):
        pair = papers.clients[name] if name else None
        with pytest.raises(grpc.RpcError) as caught:
            put_and_get(verifying.endpoint, papers.ca, pair)
        assert caught.value.code() in {
            grpc.StatusCode.UNAVAILABLE,
            grpc.StatusCode.DEADLINE_EXCEEDED,
        }


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
def test_openssl_verifies_the_server_and_negotiates_h2(
    papers: Papers, verifying: SecureServer, version: str
) -> None:
    command = ["openssl", "s_client", "-connect", verifying.endpoint, "-alpn", "h2", version]
    command += ["-CAfile", str(papers.ca.file), "-verify_return_error"]
    keys = ["-cert", str(papers.alice.cert), "-key", str(papers.alice.key)]
    shown = run(*command, *keys).stdout
    assert "ALPN protocol: h2" in shown
    assert "Verification: OK" in shown


def test_a_tls_1_1_handshake_is_refused_with_a_protocol_version_alert(
    papers: Papers, verifying: SecureServer
) -> None:
    done = run(
        *("openssl", "s_client", "-connect", verifying.endpoint, "-tls1_1"),
        *("-cipher", "ALL:@SECLEVEL=0"),
        check=False,
    )
    assert done.returncode != 0
    assert "alert protocol version" in done.stderr


@pytest.mark.parametrize("program", ["etcdctl", "pykvctl"])
def test_etcdctl_and_pykvctl_need_a_valid_client_certificate_if_the_server_verifies(
    papers: Papers, verifying: SecureServer, program: str
) -> None:
    command = [program, f"--endpoints={verifying.url}", "--command-timeout=2s"]
    trusting = [*command, f"--cacert={papers.ca.file}"]
    keys = [f"--cert={papers.alice.cert}", f"--key={papers.alice.key}"]
    assert run(*trusting, *keys, "put", "k", program).stdout == "OK\n"
    assert run(*trusting, *keys, "get", "k").stdout == f"k\n{program}\n"
    assert run(*trusting, "get", "k", check=False).returncode == 1
    wrong = papers.clients["stranger"]
    stranger = [f"--cert={wrong.cert}", f"--key={wrong.key}"]
    assert run(*trusting, *stranger, "get", "k", check=False).returncode == 1
    revoked = papers.clients["revoked"]
    keys = [f"--cert={revoked.cert}", f"--key={revoked.key}"]
    assert run(*trusting, *keys, "get", "k", check=False).returncode == 1
    log = [str(line.get("error")) for line in verifying.log() if "rejected" in line["msg"]]
    assert "tls: client didn't provide a certificate" in log
    assert f"tls: failed to verify certificate: {UNTRUSTED}" in log
    assert f"transport: certificate serial {revoked.serial:x} revoked" in log


@pytest.mark.parametrize("program", ["etcdctl", "pykvctl"])
def test_etcdctl_and_pykvctl_need_only_the_right_ca_if_the_server_asks_for_no_certificate(
    papers: Papers, open_to_all: SecureServer, program: str
) -> None:
    plain = [program, f"--endpoints={open_to_all.endpoint}", "--command-timeout=2s"]
    secured = [program, f"--endpoints={open_to_all.url}", "--command-timeout=2s"]
    ca = f"--cacert={papers.ca.file}"
    assert run(*secured, ca, "put", "k", "v").stdout == "OK\n"
    assert run(*plain, ca, "get", "k").stdout == "k\nv\n"
    skipping = ["--insecure-skip-tls-verify", "--insecure-transport=false"]
    assert run(*plain, *skipping, "get", "k").stdout == "k\nv\n"
    assert run(*plain, "get", "k", check=False).returncode == 1
    assert run(*secured, "get", "k", check=False).returncode == 1
    other = f"--cacert={papers.directory / 'other.pem'}"
    assert run(*secured, other, "get", "k", check=False).returncode == 1
    assert run(*secured, ca, "endpoint", "health").returncode == 0


def test_pykvctl_explains_why_a_tls_connection_failed(
    papers: Papers, verifying: SecureServer, open_to_all: SecureServer
) -> None:
    def error(server: SecureServer, *flags: str) -> str:
        command = ["pykvctl", f"--endpoints={server.url}", "--command-timeout=1s", *flags]
        return run(*command, "get", "k", check=False).stderr.replace("\\", "")

    assert CERTIFICATE_REQUIRED in error(verifying, f"--cacert={papers.ca.file}")
    assert UNTRUSTED in error(open_to_all, f"--cacert={papers.directory / 'other.pem'}")
    plain = ["pykvctl", f"--endpoints=http://{open_to_all.endpoint}", "--command-timeout=1s"]
    done = run(*plain, "get", "k", check=False)
    assert "error reading server preface" in done.stderr


def test_the_log_announces_client_tls_and_never_contains_the_private_key(
    papers: Papers, verifying: SecureServer
) -> None:
    messages = [line["msg"] for line in verifying.log()]
    assert "starting with client TLS" in messages
    assert "serving client traffic securely" in messages
    assert str(papers.server.key.read_text().splitlines()[1]) not in verifying.log_text()


def test_certificates_made_by_the_server_survive_a_restart(tmp_path: Path) -> None:
    with secure("--auto-tls", "--self-signed-cert-validity=2") as server:
        made = server.data / "fixtures" / "client" / "cert.pem"
        ca = CertificateAuthority(tmp_path, "unused")
        ca.file = made
        assert put_and_get(server.endpoint, ca) == b"b"
        before = made.read_bytes()
        assert server.stop() == 0
        server.start()
        assert put_and_get(server.endpoint, ca) == b"b"
        assert made.read_bytes() == before
        assert {path.stat().st_mode & 0o077 for path in (server.data, made.parent)} == {0}


def test_a_renewed_certificate_needs_no_restart(tmp_path: Path) -> None:
    old, new = CertificateAuthority(tmp_path), CertificateAuthority(tmp_path, "new")
    pair = old.issue("server")
    with secure(*key_flags(pair)) as server:
        assert put_and_get(server.endpoint, old) == b"b"
        new.issue("next").copy_to(pair)
        assert put_and_get(server.endpoint, new) == b"b"
        with pytest.raises(grpc.RpcError):
            put_and_get(server.endpoint, old)


def test_a_server_serves_a_tls_port_and_a_plain_unix_socket_with_a_warning(papers: Papers) -> None:
    with secure(*key_flags(papers.server)) as server:
        path = server.home / "plain.sock"
        server.stop()
        server.flags += (f"--listen-client-urls={server.url},unix://{path}",)
        server.start()
        assert put_and_get(server.endpoint, papers.ca) == b"b"
        assert run("pykvctl", f"--endpoints=unix://{path}", "get", "a").stdout == "a\nb\n"
        warning = "scheme is http or unix while key and cert files are present"
        assert any(warning in line["msg"] for line in server.log())


def test_etcdctl_can_write_over_tls_on_a_unix_socket(papers: Papers) -> None:
    with secure(*key_flags(papers.server)) as server:
        path = server.home / "s.sock"
        server.stop()
        server.flags += (f"--listen-client-urls=unixs://{path}",)
        server.start()
        flags = ["--insecure-skip-tls-verify", f"--cacert={papers.ca.file}"]
        command = ["etcdctl", f"--endpoints=unixs://{path}", "--command-timeout=5s", *flags]
        assert run(*command, "put", "a", "b").stdout == "OK\n"


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ([], "TLS key/cert (--cert-file, --key-file) must be provided for client url"),
        (["--cert-file=/no/c", "--key-file=/no/k"], "open /no/c: no such file or directory"),
        (
            ["--auto-tls", "--client-cert-file=/no/c", "--client-key-file=/no/k"],
            "open /no/c: no such file or directory",
        ),
        (["--auto-tls", "--self-signed-cert-validity=0"], "selfSignedCertValidity is invalid"),
        (["--auto-tls", "--cipher-suites=TLS_NO"], 'unexpected TLS cipher suite "TLS_NO"'),
    ],
)
def test_invalid_tls_flags_stop_the_start_with_an_explanation(flags: list[str], text: str) -> None:
    with pytest.raises(ServerError) as caught, secure(*flags):
        pass
    assert text in str(caught.value).replace("\\", "")


def test_stopping_does_not_wait_for_half_open_handshakes(papers: Papers) -> None:
    with secure(*key_flags(papers.server)) as server:
        address = ("127.0.0.1", server.client_port)
        with socket.create_connection(address, 5), socket.create_connection(address, 5):
            begin = time.monotonic()
            assert server.stop() == 0
            assert time.monotonic() - begin < 8


def test_a_connection_closed_during_a_write_gives_an_error_and_no_sigpipe(papers: Papers) -> None:
    """To write to such a connection is a failure of the call, never the process's end by SIGPIPE.

    What TLS is spoken to without verification goes through a socket of this process's own.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(papers.server.cert, papers.server.key)
    context.set_alpn_protocols(["h2"])

    def talk_nonsense(connection: socket.socket) -> None:
        with context.wrap_socket(connection, server_side=True) as peer:
            while True:
                peer.sendall(b"no HTTP/2 frame\n" * 64)

    with listening(talk_nonsense) as port:
        address = f"127.0.0.1:{port}"
        flags = ["--insecure-skip-tls-verify", "--insecure-transport=false", "--command-timeout=1s"]
        done = run("pykvctl", f"--endpoints={address}", *flags, "get", "k", check=False)
    assert done.returncode == 1
    assert without_hint(done.stderr.encode()).splitlines()[-1].startswith(b"Error: ")
