"""Makes all TLS contexts, and decides whom they trust.

truststore, which pip-system-certs loads into every process, replaces `ssl.SSLContext` with a
subclass that adds the system's CAs at each handshake. Ours derive from the class that it replaced.
"""

import _ssl
import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pykvd.common.certificates import pem
from pykvd.common.certificates.certificate_names import check_name
from pykvd.common.certificates.keyusage import accept_usage_like_go
from pykvd.common.certificates.tls_checks import add_check


def _is_original(kind: type) -> bool:
    """The subclass of gevent counts too: it adds no trust, and gevent's sockets need it."""
    return all(
        each.__module__ in {"builtins", "_ssl", "ssl", "gevent.ssl"} for each in kind.__mro__
    )


if TYPE_CHECKING:
    _Original = ssl.SSLContext
else:
    _Original = next(filter(_is_original, ssl.SSLContext.__mro__))


def _setting(name: str) -> Any:
    """A property of `ssl`, whose own setter calls itself for ever once the class is replaced."""
    return getattr(_Original, name).setter(getattr(_ssl._SSLContext, name).__set__)


class _Context(_Original):
    maximum_version = _setting("maximum_version")
    minimum_version = _setting("minimum_version")
    options = _setting("options")
    verify_flags = _setting("verify_flags")
    verify_mode = _setting("verify_mode")

    @property  # type: ignore[misc] # it is never assigned
    def __class__(self) -> type[Any]:
        # The loops' `start_tls` demands an instance of whatever has this name now.
        return ssl.SSLContext


class _ClientContext(_Context):
    #: Hides OpenSSL's switch, which stays off.
    check_hostname = True

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: Any = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """As in `ssl`; a final dot of the name is checked, but not sent."""
        # Go's servers refuse a handshake that names them with a final dot (RFC 6066, section 3).
        has_dot = isinstance(server_hostname, str) and server_hostname.endswith(".")
        name = server_hostname[:-1] if has_dot else server_hostname
        connection = super().wrap_bio(incoming, outgoing, server_side, name, session)
        vars(connection)["final_dot"] = "." if has_dot else ""
        return connection


def new_server_context() -> ssl.SSLContext:
    """A listener's context that asks for no certificate yet."""
    return _Context(ssl.PROTOCOL_TLS_SERVER)


def new_client_context() -> ssl.SSLContext:
    """A client's context that trusts no CA yet, and checks the server's name as Go does.

    `check_hostname` and `hostname_checks_common_name` keep their meaning.
    """
    context = _ClientContext(ssl.PROTOCOL_TLS_CLIENT)
    vars(_ssl._SSLContext)["check_hostname"].__set__(context, False)
    add_check(context, check_name)
    return context


def trust(context: ssl.SSLContext, ca: str | Path | None) -> None:
    """Demand a certificate from the CAs in a PEM file alone, or without one from the system's.

    As in Go an intermediate CA may be trusted by itself. Raises OSError, PemError.
    """
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    accept_usage_like_go(context)
    if ca:
        pem.load_ca(context, ca)
    elif context.protocol == ssl.PROTOCOL_TLS_SERVER:
        context.load_default_certs(ssl.Purpose.CLIENT_AUTH)
    else:
        context.load_default_certs(ssl.Purpose.SERVER_AUTH)
