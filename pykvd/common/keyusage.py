"""Makes OpenSSL judge the key usage of certificates as Go does, and so as etcd does.

Go ignores `keyUsage` of a leaf certificate, and lets `anyExtendedKeyUsage` stand for every purpose.
OpenSSL refuses both, and the `ssl` module can neither change that nor set a verification callback.
So the callback is set through ctypes (docs/adr/0006-tls.md). It overrules one error, "unsuitable
certificate purpose"; chain, CA constraints, dates and names are verified as before.
"""

import _ssl
import ctypes
import ssl
import sys
from ctypes import c_int, c_uint32, c_ulong, c_void_p
from functools import cache
from typing import Any, Final

#: From OpenSSL's x509_vfy.h and x509v3.h.
_INVALID_PURPOSE: Final = 26
_XKU_SERVER, _XKU_CLIENT, _XKU_ANY = 0x1, 0x2, 0x100

_Callback: Final = ctypes.CFUNCTYPE(c_int, c_int, c_void_p)
#: Types of result and arguments.
_FUNCTIONS: Final[dict[str, tuple[Any, ...]]] = {
    "OpenSSL_version_num": (c_ulong,),
    "SSL_CTX_get_options": (c_ulong, c_void_p),
    "SSL_CTX_get_verify_mode": (c_int, c_void_p),
    "SSL_CTX_set_verify": (None, c_void_p, c_int, _Callback),
    "X509_STORE_CTX_get_current_cert": (c_void_p, c_void_p),
    "X509_STORE_CTX_get_error": (c_int, c_void_p),
    "X509_STORE_CTX_set_error": (None, c_void_p, c_int),
    "X509_get_extended_key_usage": (c_uint32, c_void_p),
}


def is_supported() -> bool:
    """Whether this Python gives access to its OpenSSL; if not, OpenSSL's own rules hold."""
    return _openssl() is not None


def accept_usage_like_go(context: ssl.SSLContext) -> None:
    """Relax the check of key usage. Call it after `verify_mode` is set, which may undo it."""
    openssl = _openssl()
    if openssl is None:
        return
    # The SSL_CTX is the first field of CPython's PySSLContext.
    pointer = c_void_p.from_address(id(context) + object.__basicsize__)
    if openssl.SSL_CTX_get_options(pointer) == context.options:
        purpose = _XKU_CLIENT if context.protocol == ssl.PROTOCOL_TLS_SERVER else _XKU_SERVER
        mode = openssl.SSL_CTX_get_verify_mode(pointer)
        openssl.SSL_CTX_set_verify(pointer, mode, _callback(openssl, purpose))


@cache
def _openssl() -> ctypes.CDLL | None:
    """The library that the `ssl` module uses."""
    if sys.implementation.name != "cpython":
        return None
    try:
        library = ctypes.CDLL(getattr(_ssl, "__file__", None))
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError):
        return None
    return library if library.OpenSSL_version_num() == ssl.OPENSSL_VERSION_NUMBER else None


@cache  # which also keeps it alive for OpenSSL
def _callback(openssl: ctypes.CDLL, purpose: int) -> object:
    def verify(ok: int, chain: int) -> int:
        if ok or openssl.X509_STORE_CTX_get_error(chain) != _INVALID_PURPOSE:
            return ok
        # All bits are set for a certificate without the extension.
        usage = openssl.X509_get_extended_key_usage(openssl.X509_STORE_CTX_get_current_cert(chain))
        if not usage & (purpose | _XKU_ANY):
            return 0
        openssl.X509_STORE_CTX_set_error(chain, 0)
        return 1

    return _Callback(verify)
