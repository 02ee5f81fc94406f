"""`AllOptions`: the options of all subjects together, and values derived from several of them."""

from __future__ import annotations

from dataclasses import InitVar, fields

from pykvd.common.logs import get_logger
from pykvd.config.backup import BackupOptions
from pykvd.config.catalog import OPTIONS
from pykvd.config.clustering import DEFAULT_INITIAL_CLUSTER, ClusterOptions, DiscoveryOptions
from pykvd.config.member import DEFAULT_NAME, AddressOptions, StorageOptions, TimingOptions
from pykvd.config.operation import LegacyOptions, LogOptions, ObservationOptions, UpkeepOptions
from pykvd.config.retention import parse_retention
from pykvd.config.security import AuthOptions, ClientSecurityOptions, PeerSecurityOptions
from pykvd.config.sizes import MAX_REQUEST_BYTES
from pykvd.config.urls import URL, parse_members

_ZERO_IS_DEFAULT = [option for option in OPTIONS.values() if option.zero_is_default]


class AllOptions(
    LegacyOptions,
    AuthOptions,
    PeerSecurityOptions,
    ClientSecurityOptions,
    DiscoveryOptions,
    ObservationOptions,
    LogOptions,
    TimingOptions,
    BackupOptions,
    UpkeepOptions,
    StorageOptions,
    ClusterOptions,
    AddressOptions,
):
    """The options of all subjects in one class, with the values that derive from several.

    Values are ready for use: a 0 that means "the default" is replaced by that default.
    """

    #: The names of the options that the caller has set explicitly (`named_options`). It is an
    #: `InitVar`, so that it is no option itself but `dataclasses.replace` still copies it.
    #: `replace` passes every option to the constructor, which would otherwise count all of them as
    #: set explicitly.
    _named: InitVar[frozenset[str]] = frozenset()

    def __post_init__(self) -> None:  # type: ignore[override]  # `Options` has stored `_named`
        values = vars(self)
        for option in _ZERO_IS_DEFAULT:
            values[option.field_name] = values[option.field_name] or option.default
        values["data_dir"] = self.data_dir or f"{self.name}.etcd"
        if self.max_request_bytes > MAX_REQUEST_BYTES:
            get_logger("config").warn(
                "--max-request-bytes is too large; using the highest limit",
                given=self.max_request_bytes,
                limit=MAX_REQUEST_BYTES,
            )
            values["max_request_bytes"] = MAX_REQUEST_BYTES

    def _set(self) -> dict[str, object]:
        found = super()._set()
        if self.data_dir == f"{self.name}.etcd":
            del found["data_dir"]
        return found

    @property
    def initial_cluster_is_chosen(self) -> bool:
        """Whether `initial_cluster` was given rather than left at its default."""
        return self.initial_cluster not in {"", DEFAULT_INITIAL_CLUSTER}

    @property
    def discovers(self) -> bool:
        """Whether the other members are discovered, instead of listed in `initial_cluster`."""
        # --discovery-srv-name without --discovery-srv finds no member. Count it as discovery
        # anyway: the user wants a cluster, so the member must not start alone.
        named = self.discovery_srv_name and not self.initial_cluster_is_chosen
        return bool(self.discovery or self.discovery_endpoints or self.discovery_srv or named)

    @property
    def expected_members(self) -> int:
        """The number of members according to --join and --bootstrap-expect; 0 if unknown."""
        if not self.join:
            return 0
        by_records = any(each.startswith("_") for each in self.join)
        return max(self.bootstrap_expect, 0 if by_records else len(self.join))

    @property
    def listen_urls(self) -> tuple[URL, ...]:
        """All URLs that the member listens on: for peers, clients, HTTP and metrics."""
        for_clients = self.listen_client_urls + self.listen_client_http_urls
        return self.listen_peer_urls + for_clients + self.listen_metrics_urls

    @property
    def needs_no_tls(self) -> bool:
        """Whether no connection can use TLS: the member is alone, and has no TLS option or URL."""
        lone = not (
            self.listen_peer_urls
            or self.initial_cluster_is_chosen
            or self.initial_cluster_state == "existing"
            or self.discovers
            or self.join
        )
        urls = self.listen_client_urls + self.listen_client_http_urls + self.listen_metrics_urls
        options = fields(ClientSecurityOptions) + fields(PeerSecurityOptions)
        return (
            lone
            and not any(url.is_secure for url in urls)
            and all(getattr(self, each.name) == each.default for each in options)
        )

    @property
    def initial_members(self) -> dict[str, tuple[URL, ...]]:
        """Peer URLs by member name to bootstrap the cluster from; empty with discovery.

        As in etcd it is enough to set --name: the default list then has this member with its
        advertised URLs.
        """
        if self.initial_cluster == DEFAULT_INITIAL_CLUSTER:
            if self.discovers:
                return {}
            if self.name != DEFAULT_NAME:
                return {self.name: self.initial_advertise_peer_urls}
        return parse_members(self.initial_cluster)

    @property
    def compaction_retention(self) -> float:
        """History kept by auto compaction: seconds if periodic, else revisions; 0 keeps all."""
        return parse_retention(self.auto_compaction_mode, self.auto_compaction_retention)
