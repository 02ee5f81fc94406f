"""Judges the key usage of certificates as Go does, and so as etcd does.

Go ignores `keyUsage` of a leaf certificate, and lets `anyExtendedKeyUsage` stand for every purpose.
OpenSSL refuses both, and the `ssl` module cannot change that. So OpenSSL's check of the purpose is
turned off through ctypes, and ours runs on the verified chain after the handshake, before any data
(docs/adr/0006-tls.md). OpenSSL still verifies chain, CA constraints and dates.

This must not be a verification callback: if a signal handler raises inside a ctypes callback,
ctypes returns an undefined value, which OpenSSL reads as "accept".
"""

import _ssl
import ssl
import sys
from functools import cache, lru_cache
from typing import Any, Final

from pykvd.common.certificates.tls_checks import Connection, add_check, refusal

try:
    from ctypes import CDLL, POINTER, byref, c_char_p, c_int, c_long, c_uint32, c_ulong, c_void_p
except ImportError:
    _HAS_CTYPES = False
else:
    _HAS_CTYPES = True

#: The error, purpose and key usage codes from OpenSSL's headers x509_vfy.h and x509v3.h.
_INVALID_PURPOSE: Final = 26
_PURPOSE_ANY: Final = 7
_XKU_SERVER = 0x1
_XKU_CLIENT = 0x2
_XKU_ANY = 0x100
# This is the value of the private constant `_ssl.ENCODING_DER`.
_DER: Final = 2


def is_supported() -> bool:
    """Whether pykvd can call Python's OpenSSL library directly, to check key usage as Go does.

    If not, OpenSSL's stricter rules apply.
    """
    return _openssl() is not None


def accept_usage_like_go(context: ssl.SSLContext) -> None:
    """Replace OpenSSL's check of key usage with Go's, for every connection of the context."""
    openssl = _openssl()
    if openssl is None:
        return
    # Get OpenSSL's SSL_CTX pointer from the context's memory: it is the first field of CPython's
    # PySSLContext.
    pointer = c_void_p.from_address(id(context) + object.__basicsize__)
    if openssl.SSL_CTX_get_options(pointer) == context.options:
        add_check(context, _check_usage)
        openssl.SSL_CTX_set_purpose(pointer, _PURPOSE_ANY)


def verified_chain(connection: Connection) -> tuple[bytes, ...]:
    """Return the DER of the other end's certificate and of its issuers.

    A resumed session has only the first.
    """
    # Get the certificate chain from the private `_sslobj`, because the public `get_verified_chain`
    # is new in Python 3.13.
    chain = connection._sslobj.get_verified_chain()  # type: ignore[union-attr]
    if chain:
        return tuple(each.public_bytes(_DER) for each in chain)
    return (connection.getpeercert(binary_form=True) or b"",)


def _check_usage(connection: Connection) -> None:
    """Raise OpenSSL's own error unless every certificate of the chain allows the purpose."""
    if connection.context.verify_mode == ssl.CERT_NONE:
        return
    purpose = _XKU_CLIENT if connection.server_side else _XKU_SERVER
    if not all(_extended_usage(each) & (purpose | _XKU_ANY) for each in verified_chain(connection)):
        raise refusal(_INVALID_PURPOSE, "unsuitable certificate purpose")


# Cache the result, because parsing a certificate costs a good part of a handshake.
@lru_cache(maxsize=64)
def _extended_usage(der: bytes) -> int:
    """Return a certificate's extended key usage as OpenSSL's bit mask.

    All bits are set if it lacks the extension, and none if it is unreadable.
    """
    openssl = _openssl()
    certificate = openssl and openssl.d2i_X509(None, byref(c_char_p(der)), len(der))
    if not (openssl and certificate):
        return 0
    try:
        return int(openssl.X509_get_extended_key_usage(certificate))
    finally:
        openssl.X509_free(certificate)


@cache
def _openssl() -> "CDLL | None":
    """Load the `ssl` module's OpenSSL library; None if `ssl` cannot show verified chains."""
    connection = getattr(_ssl, "_SSLSocket", None)
    if sys.implementation.name != "cpython" or not hasattr(connection, "get_verified_chain"):
        return None
    if not _HAS_CTYPES:
        return None
    # The C signature of each OpenSSL function: the result type, then the argument types.
    functions: dict[str, tuple[Any, ...]] = {
        "OpenSSL_version_num": (c_ulong,),
        "SSL_CTX_get_options": (c_ulong, c_void_p),
        "SSL_CTX_set_purpose": (c_int, c_void_p, c_int),
        "X509_free": (None, c_void_p),
        "X509_get_extended_key_usage": (c_uint32, c_void_p),
        "d2i_X509": (c_void_p, c_void_p, POINTER(c_char_p), c_long),
    }
    try:
        library = CDLL(getattr(_ssl, "__file__", None))
        for name, (result, *arguments) in functions.items():
            function = getattr(library, name)
            function.restype = result
            function.argtypes = arguments
    except (OSError, AttributeError):
        return None
    return library if library.OpenSSL_version_num() == ssl.OPENSSL_VERSION_NUMBER else None
