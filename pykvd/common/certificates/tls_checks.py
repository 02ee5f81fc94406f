"""Runs our own checks of a certificate after OpenSSL's handshake, before any data."""

import ssl
from collections.abc import Callable
from typing import Any

Connection = ssl.SSLObject | ssl.SSLSocket


def add_check(context: ssl.SSLContext, check: Callable[[Connection], None]) -> None:
    """Run `check` after each TLS handshake of `context`; it raises to reject the other end."""
    vars(context).setdefault("checks", []).append(check)
    context.sslobject_class = _CheckedObject
    context.sslsocket_class = _CheckedSocket
    # Forbid renegotiation: a second handshake could bring another certificate, which the checks
    # would not see.
    context.options |= ssl.OP_NO_RENEGOTIATION


def refusal(code: int, text: str) -> ssl.SSLCertVerificationError:
    """Build the error that `ssl` raises for one of OpenSSL's X509_V_ERR_... codes."""
    error = ssl.SSLCertVerificationError(
        ssl.SSL_ERROR_SSL, f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {text}"
    )
    error.library = "SSL"
    error.reason = "CERTIFICATE_VERIFY_FAILED"
    error.verify_code = code
    error.verify_message = text
    return error


class _Checked:
    """A connection that passes no data until the other end's chain is checked.

    OpenSSL starts a handshake by itself at the first read or write, and a caller may go on after an
    exception, so each of these asks for the check.
    """

    _usable = False

    def do_handshake(self: Any, *arguments: Any, **options: Any) -> None:
        # `super()` is the `ssl` class that this mixin is combined with, which mypy cannot see.
        super().do_handshake(*arguments, **options)  # type: ignore[misc]
        for check in self.context.checks:
            check(self)
        self._usable = True

    def read(self: Any, len: int = 1024, buffer: Any = None) -> Any:  # noqa: A002 - as in `ssl`
        if not self._usable:
            self.do_handshake()
        return super().read(len, buffer)  # type: ignore[misc]

    def write(self: Any, data: Any) -> Any:
        if not self._usable:
            self.do_handshake()
        return super().write(data)  # type: ignore[misc]


class _CheckedObject(_Checked, ssl.SSLObject):
    pass


class _CheckedSocket(_Checked, ssl.SSLSocket):
    def send(self, data: Any, flags: int = 0) -> int:
        # Make sure that the other end's certificate has been checked before sending. Unlike `recv`,
        # `SSLSocket.send` bypasses the methods in which `_Checked` does that.
        if not self._usable:
            self.do_handshake()
        return super().send(data, flags)
