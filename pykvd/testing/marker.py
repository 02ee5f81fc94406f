"""Turns the options of `@pytest.mark.pykvd` into the configuration of a fixture's servers."""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from pykvd.config import URL, Config
from pykvd.embedded.cluster import quick
from pykvd.server.settings import LOOPBACK, ReservedPort

if TYPE_CHECKING:
    from contextlib import ExitStack
    from pathlib import Path

    import pytest

#: Options that differ between the members of a test cluster, so that the cluster sets them itself
#: for each member.
_SET_BY_CLUSTER = (
    "name",
    "listen_client_urls",
    "advertise_client_urls",
    "listen_peer_urls",
    "initial_advertise_peer_urls",
    "initial_cluster",
)
_CLIENT_TLS = ("cert_file", "auto_tls")
_PEER_TLS = ("peer_cert_file", "peer_auto_tls")


class Marker:
    """The options that the markers of one test give; the marker closest to the test wins."""

    def __init__(self, request: pytest.FixtureRequest, name: str) -> None:
        self._test = request.node
        self._fixtures = request.fixturenames
        self._name = name
        self._options: dict[str, Any] = {}
        for marker in self._test.iter_markers(name):
            self._options = marker.kwargs | self._options
            for value in marker.args:
                self._warn(repr(value), "give each option by its name, as in members=5")
        self.members: int = self._options.pop("members", 3)
        self.data_dir: str | Path | None = self._options.pop("data_dir", None)

    def server_config(self, home: Path, ports: ExitStack) -> Config:
        """Build the configuration of a test's single server, with its data in `home`.

        `ports` releases the ports that are reserved for the server.
        """
        # Warn of a useless `members=` only in the test's own pytest marker. One on a class or a
        # module may be meant for other tests, which use a cluster.
        own = [each for each in self._test.own_markers if each.name == self._name]
        if "pykvd_cluster" not in self._fixtures and any("members" in x.kwargs for x in own):
            self._warn("members", "only the fixture pykvd_cluster has several")
        defaults = {"data_dir": str(home), "listen_client_urls": f"http://{LOOPBACK}:0"}
        config = self._config(defaults | self._options)
        urls = tuple(_with_reserved_port(url, ports) for url in config.listen_client_urls)
        if urls != config.listen_client_urls:
            if not self._options.get("socket_reuse_port", True):
                self._warn("socket_reuse_port", "a free port needs it, so name a port")
            config = replace(config, listen_client_urls=urls, socket_reuse_port=True)
        if "advertise_client_urls" not in self._options:
            config = replace(config, advertise_client_urls=urls)
        if not any(url.is_secure for url in urls):
            self._warn_of_given(_CLIENT_TLS, "no URL of listen_client_urls begins with https://")
        return config

    def cluster_config(self) -> Config:
        """The configuration that all members of a cluster share."""
        if "pykvd_server" not in self._fixtures:
            self._warn_of_given(_SET_BY_CLUSTER, "pykvd_cluster names and addresses its members")
            self._warn_of_given(_CLIENT_TLS + _PEER_TLS, "pykvd_cluster uses no TLS")
        shared = {name: each for name, each in self._options.items() if name not in _SET_BY_CLUSTER}
        config = self._config(shared)
        has_own_timing = shared.keys() & {"heartbeat_interval", "election_timeout"}
        return config if has_own_timing else quick(config)

    def _config(self, options: dict[str, Any]) -> Config:
        # Skip fsync for a temporary directory, whose data need not survive a power failure.
        is_temporary = self.data_dir is None
        return Config(**{"unsafe_no_fsync": is_temporary, "listen_peer_urls": (), **options})

    def _warn_of_given(self, names: tuple[str, ...], reason: str) -> None:
        for name in names:
            if self._options.get(name):
                self._warn(name, reason)

    def _warn(self, option: str, reason: str) -> None:
        file, line, _ = self._test.reportinfo()
        text = f"{option} in @pytest.mark.{self._name} has no effect: {reason}"
        warnings.warn_explicit(text, RuntimeWarning, str(file), (line or 0) + 1)


def _with_reserved_port(url: URL, ports: ExitStack) -> URL:
    """Replace port 0 by a free port that stays the server's through restarts."""
    if url.port != 0:
        return url
    reserved = ReservedPort()
    ports.callback(reserved.release)
    return URL.parse(f"{url.text.rpartition(':')[0]}:{reserved.number}")
