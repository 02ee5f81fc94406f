"""Handshakes with relaxed key usage: whatever interrupts them, a wrong certificate gets no data."""

import contextlib
import gc
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from pykvd.client import TLS
from pykvd.common.certificates import keyusage
from tests.harness.certificates import CLIENT, SERVER, CertificateAuthority

ANY = ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE


class Interrupt(BaseException):
    """What a signal handler raises."""


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path)


def serving(pair):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    return context


def delivered(ca, pair, *, shake=True, interrupt_at=None):
    """What a server with `pair` reads from a client that ignores every error.

    Python runs a signal handler between any two lines; a trace function stands for one that raises
    at the client's line number `interrupt_at`. Returns None if the client has fewer lines.
    """
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = TLS(ca=ca.file).context.wrap_bio(down, up, server_hostname="localhost")
    server = serving(pair).wrap_bio(up, down, server_side=True)
    lines, received, tracer = count(), b"", sys.gettrace()

    def trace(frame, event, _):
        if event == "line" and next(lines) == interrupt_at:
            raise Interrupt
        return trace

    for _ in range(4):
        for call, *arguments in [(client.do_handshake,)] * shake + [(client.write, b"secret")]:
            # A collection would run other tests' finalizers, and the interrupt could hit those.
            gc.disable()
            try:
                sys.settrace(trace)
                call(*arguments)
            except (ssl.SSLError, Interrupt):
                pass
            finally:
                sys.settrace(tracer)
                gc.enable()
        with contextlib.suppress(ssl.SSLError):
            received += server.read()
    return received if interrupt_at is None or next(lines) > interrupt_at else None


@pytest.mark.parametrize("wrong", [{"hosts": ["other.example"]}, {"usages": [CLIENT]}], ids=str)
@pytest.mark.slow
def test_an_interrupted_tls_handshake_never_sends_data_to_a_server_with_a_bad_certificate(
    ca, wrong
):
    assert b"secret" in delivered(ca, ca.issue("right"), interrupt_at=0)
    pair = ca.issue("wrong", **wrong)
    for line in count():
        received = delivered(ca, pair, interrupt_at=line)
        if received is None:
            break
        assert received == b""
    assert line > 4


def test_an_implicit_handshake_on_write_rejects_a_certificate_with_the_wrong_key_usage(ca):
    assert b"secret" in delivered(ca, ca.issue("any", usages=[ANY]), shake=False)
    assert delivered(ca, ca.issue("wrong", usages=[CLIENT]), shake=False) == b""


@pytest.mark.parametrize(("usage", "accepted"), [(SERVER, True), (ANY, True), (CLIENT, False)])
def test_a_ca_with_restricted_key_usage_restricts_the_certificates_it_issues(
    ca, tmp_path, usage, accepted
):
    lesser = CertificateAuthority(tmp_path, "lesser", signed_by=ca, usages=[usage])
    assert bool(delivered(ca, lesser.issue("leaf"))) is accepted


def test_a_certificate_signed_by_a_non_ca_certificate_is_rejected(ca, tmp_path):
    leaf = CertificateAuthority(tmp_path, "leaf", signed_by=ca, is_ca=False)
    assert delivered(ca, leaf.issue("forged")) == b""


@pytest.mark.parametrize("first", ["do_handshake", "sendall", "write", "recv"])
def test_a_sockets_first_io_call_rejects_a_server_certificate_with_the_wrong_key_usage(ca, first):
    def accept(sock):
        with serving(ca.issue("wrong", usages=[CLIENT])).wrap_socket(sock, True) as secure:
            secure.sendall(b"forged")
            return secure.recv(10)

    ours, theirs = socket.socketpair()
    arguments = {"do_handshake": (), "recv": (10,)}.get(first, (b"secret",))
    context = TLS(ca=ca.file).context
    with ThreadPoolExecutor(1) as pool:
        server = pool.submit(accept, theirs)
        with (
            context.wrap_socket(ours, False, False, server_hostname="localhost") as secure,
            pytest.raises(ssl.SSLCertVerificationError, match="certificate purpose"),
        ):
            getattr(secure, first)(*arguments)
        assert isinstance(server.exception(), OSError) or server.result() == b""


@pytest.mark.parametrize(
    ("host", "text"), [("127.0.0.9", "IP address mismatch"), ("other.test", "Hostname mismatch")]
)
def test_a_server_certificate_for_another_host_name_is_rejected(ca, host, text):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = TLS(ca=ca.file).context.wrap_bio(down, up, server_hostname=host)
    for end in (client, serving(ca.issue("local")).wrap_bio(up, down, server_side=True)):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError, match=text):
        client.do_handshake()


def test_strict_key_usage_checks_apply_if_the_openssl_library_cannot_be_loaded(ca, monkeypatch):
    monkeypatch.setattr(keyusage, "_openssl", lambda: None)
    assert b"secret" in delivered(ca, ca.issue("plain"))
    assert delivered(ca, ca.issue("any", usages=[ANY])) == b""
    assert delivered(ca, ca.issue("wrong", usages=[CLIENT])) == b""
