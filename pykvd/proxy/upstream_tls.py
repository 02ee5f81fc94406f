"""A gRPC proxy's TLS towards the members."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from pykvd.client.wire.tls import FlagTls
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.loaded import LoadedFile, ReloadedContext

if TYPE_CHECKING:
    import ssl


class UpstreamTls(FlagTls):
    """The proxy's TLS settings towards the members, which can also list the loaded files."""

    @property
    def context(self) -> ssl.SSLContext:
        """The context for a new connection. The first use raises TlsError for unusable files."""
        return self._reloaded.get()

    def loaded_files(self) -> list[LoadedFile]:
        """The certificates and key that the next connection to a member would use."""
        return self._reloaded.files()

    @cached_property
    def _reloaded(self) -> ReloadedContext:
        return ReloadedContext(
            self._make_context,
            certificates={"cert": str(self.cert or ""), "cacert": str(self.ca or "")},
            keys={"key": str(self.key or "")},
        )

    def _make_context(self) -> ssl.SSLContext:
        try:
            return self._load()
        except ValueError as error:
            raise TlsError(str(error)) from None
