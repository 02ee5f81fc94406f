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
    """Whether a class is Python's own SSLContext, not a replacement that trusts further CAs.

    The subclass of gevent counts too: it adds no trust, and gevent's sockets need it.
    """
    return all(
        each.__module__ in {"builtins", "_ssl", "ssl", "gevent.ssl"} for each in kind.__mro__
    )


if TYPE_CHECKING:
    _Original = ssl.SSLContext
else:
    _Original = next(filter(_is_original, ssl.SSLContext.__mro__))


def _setting(name: str) -> Any:
    """Return an SSLContext property whose setter goes straight to the C implementation.

    The setter in `ssl` calls itself for ever once another package has replaced the class.
    """
    return getattr(_Original, name).setter(getattr(_ssl._SSLContext, name).__set__)


class _Context(_Original):
    """An SSLContext that is unaffected by packages that replace `ssl.SSLContext`."""

    maximum_version = _setting("maximum_version")
    minimum_version = _setting("minimum_version")
    options = _setting("options")
    verify_flags = _setting("verify_flags")
    verify_mode = _setting("verify_mode")

    # The `__class__` property is read-only, which is safe because nothing assigns it.
    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        # The event loops' `start_tls` demands an instance of the current `ssl.SSLContext`, which
        # another package may have replaced.
        return ssl.SSLContext


class _ClientContext(_Context):
    """A client's SSLContext whose host name is checked by `check_name`, not by OpenSSL."""

    #: Shadow `SSLContext.check_hostname`, so that OpenSSL's own host name check stays off. Our
    #: `check_name` reads this attribute and does the check instead.
    check_hostname = True

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: Any = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Start a TLS connection as `ssl` does; a name's final dot is checked, but not sent."""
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
    """Require a peer certificate signed by a CA in the file `ca`, or else by a system CA.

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
