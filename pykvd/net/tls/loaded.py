"""Tracks what a process has loaded from its TLS files, which differs after a failed renewal."""

from __future__ import annotations

import binascii
import re
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.reloading import Reloaded, read_bytes

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterable, Mapping

_BLOCK: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)


class LoadedFile(NamedTuple):
    """What a process has loaded from the TLS file of one flag. It never includes a private key.

    flag: the flag's name, without the leading dashes.
    reload_failed: the file has changed, and its new content is not in use.
    certificates: the DER of each certificate in use.
    fingerprint: equal for files with the same certificates, or the same revoked serial numbers.
    """

    flag: str
    reload_failed: bool = False
    certificates: tuple[bytes, ...] = ()
    fingerprint: str = ""


class ReloadedContext:
    """A TLS context that is rebuilt when its files change, and remembers its certificates."""

    def __init__(
        self,
        make: Callable[[], ssl.SSLContext],
        *,
        certificates: Mapping[str, str],
        keys: Mapping[str, str],
    ) -> None:
        """Build the TLS context with `make`, which runs again whenever the files change.

        `certificates` and `keys` map flags to paths, which may be empty. Raises TlsError.
        """
        self._certificate_paths = {flag: path for flag, path in certificates.items() if path}
        self._key_paths = {flag: path for flag, path in keys.items() if path}
        paths = (*self._certificate_paths.values(), *self._key_paths.values())
        load = partial(_load, make, self._certificate_paths)
        self._reloaded = Reloaded(paths, load, keep_last_good=True)

    def get(self) -> ssl.SSLContext:
        """The context for the next connection."""
        context, _ = self._reloaded.get()
        return context

    def files(self) -> list[LoadedFile]:
        """Return the state of the files for the next connection, after loading changed files."""
        _, files = self._reloaded.get()
        failed = self._reloaded.failed_paths
        return [
            *(
                each._replace(reload_failed=self._certificate_paths[each.flag] in failed)
                for each in files
            ),
            *(LoadedFile(flag, path in failed) for flag, path in self._key_paths.items()),
        ]


def _load(
    make: Callable[[], ssl.SSLContext], certificate_paths: Mapping[str, str]
) -> tuple[ssl.SSLContext, list[LoadedFile]]:
    # Read the certificates before OpenSSL does. If they are renewed in between, the report then
    # shows the old certificates, rather than new ones that are not in use.
    files = []
    for flag, path in certificate_paths.items():
        found = read_certificates(path)
        files.append(LoadedFile(flag, certificates=found, fingerprint=fingerprint(found)))
    return make(), files


def read_certificates(path: str) -> tuple[bytes, ...]:
    """The DER of each certificate in a PEM file. Skips what is unreadable: loading reports it."""
    found = []
    with suppress(TlsError):
        for block in _BLOCK.findall(read_bytes(path)):
            with suppress(binascii.Error):
                found.append(binascii.a2b_base64(block))
    return tuple(dict.fromkeys(found))


def fingerprint(items: Iterable[bytes]) -> str:
    """Return a short hash of a set of public items, independent of their order."""
    return sha256(b"\n".join(sorted(items))).hexdigest()[:12]
