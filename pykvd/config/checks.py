"""Checks a whole configuration at the start, in etcd's order and with etcd's error texts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.logs import FORMATS, LEVELS, STREAMS
from pykvd.config.backup import Keep, check_minutes, check_place
from pykvd.config.errors import ConfigError
from pykvd.config.retention import parse_retention
from pykvd.config.urls import (
    URL,
    check_bindable,
    check_reachable,
    format_urls,
    parse_address,
    parse_members,
)
from pykvd.config.values import quote

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.config.combined import AllOptions

_MAX_ELECTION_MS = 50_000
_MAX_SAMPLING_RATE = 1_000_000
_TLS_VERSIONS = ("TLS1.2", "TLS1.3")
_V3_DISCOVERY = (
    "discovery_token",
    "discovery_endpoints",
    "discovery_cert",
    "discovery_key",
    "discovery_cacert",
    "discovery_user",
    "discovery_password",
)


def check(config: AllOptions) -> None:
    """Raise ConfigError for the first rule that a configuration breaks."""
    for rule in _RULES:
        try:
            rule(config)
        except ConfigError:
            raise
        except ValueError as error:
            raise ConfigError(str(error)) from None


def _logging(config: AllOptions) -> None:
    if config.logger == "capnslog":
        raise ConfigError("--logger=capnslog is removed in v3.5")
    if config.logger != "zap":
        raise ConfigError(f"unknown logger option {quote(config.logger)}")
    if config.log_level not in LEVELS:
        raise ConfigError(f"unrecognized level: {quote(config.log_level)}")
    if config.log_format not in FORMATS:
        raise ConfigError(
            f"unknown log format: {config.log_format}, supported values json, console"
        )
    if "default" in config.log_outputs and len(config.log_outputs) > 1:
        raise ConfigError('multi logoutput for "default" is not supported yet')
    if config.enable_log_rotation:
        _log_rotation(config)


def _log_rotation(config: AllOptions) -> None:
    files = [o for o in config.log_outputs if o not in STREAMS]
    if len(files) != 1 or len(config.log_outputs) != 1:
        raise ConfigError(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
        )
    from pykvd.common.logs.rotation import RotationConfig  # noqa: PLC0415 - few ask for it

    try:
        RotationConfig.parse(config.log_rotation_config_json)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"improperly formatted log rotation config: {error}") from None


def _listening(config: AllOptions) -> None:
    check_bindable(config.listen_peer_urls)
    check_bindable(config.listen_client_urls)
    check_bindable(config.listen_client_http_urls)
    check_bindable(config.listen_metrics_urls)
    taken = {url.address for url in config.listen_client_urls}
    for url in config.listen_client_http_urls:
        if url.address in taken:
            raise ConfigError(
                "cannot bind both --listen-client-urls and --listen-client-http-urls "
                f"on the same url {url}"
            )


def _advertised(config: AllOptions) -> None:
    _check_advertised("initial-advertise-peer-urls", config.initial_advertise_peer_urls)
    _check_advertised("advertise-client-urls", config.advertise_client_urls)


def _check_advertised(flag: str, urls: tuple[URL, ...]) -> None:
    try:
        check_reachable(urls)
    except ValueError as error:
        text = quote(format_urls(urls))
        raise ConfigError(f'--{flag} {text} must be "host:port" ({error})') from None


def _one_way_to_start(config: AllOptions) -> None:
    ways = (
        config.initial_cluster_is_chosen,
        bool(config.discovery),
        bool(config.discovery_endpoints),
        bool(config.discovery_srv),
    )
    if sum(ways) > 1:
        raise ConfigError(
            "multiple discovery or bootstrap flags are set. Choose one of "
            '"initial-cluster", "discovery", "discovery-endpoints" or "discovery-srv"'
        )
    if config.join and (sum(ways) or config.initial_cluster_state == "existing"):
        raise ConfigError(
            "--join finds the cluster by itself: leave out --initial-cluster, "
            "--initial-cluster-state and the discovery flags"
        )


def _joining(config: AllOptions) -> None:
    if config.bootstrap_expect < 0:
        raise ConfigError(f"--bootstrap-expect must be >=0 (set to {config.bootstrap_expect})")
    if config.stabilization_time < 0:
        raise ConfigError("--stabilization-time must be >=0")
    if config.remove_dead_after < 0:
        raise ConfigError("--remove-dead-after must be >=0")
    if config.leader_priority < 0:
        raise ConfigError(f"--leader-priority must be >=0 (set to {config.leader_priority})")
    if config.min_members < 1:
        raise ConfigError(f"--min-members must be >=1 (set to {config.min_members})")
    if not config.join:
        if config.bootstrap_expect > 1:
            raise ConfigError("--bootstrap-expect needs --join, with the addresses of the others")
        if config.on_damage == "rejoin":
            raise ConfigError("--on-damage=rejoin needs --join, with the addresses of the others")
        return
    if not (config.listen_peer_urls and config.initial_advertise_peer_urls):
        raise ConfigError("--join needs --listen-peer-urls and --initial-advertise-peer-urls")
    for address in config.join:
        if address.startswith("_"):
            if "._tcp." not in address:
                raise ConfigError(f"--join {quote(address)}: expected _service._tcp.domain")
            continue
        try:
            parse_address(address, config.initial_advertise_peer_urls[0])
        except ValueError as error:
            raise ConfigError(f"--join {quote(address)}: {error}") from None


def _discovery(config: AllOptions) -> None:
    if config.discovery and not config.discovery.startswith(("http://", "https://")):
        raise ConfigError(f"--discovery {quote(config.discovery)} must be an http or https URL")
    if config.discovery_proxy and any(getattr(config, name) for name in _V3_DISCOVERY):
        flags = ", ".join(name.replace("_", "-") for name in _V3_DISCOVERY)
        raise ConfigError(
            "both v2 discovery settings (discovery, discovery-proxy) and v3 discovery settings "
            f"({flags}) are set"
        )
    if bool(config.discovery_token) != bool(config.discovery_endpoints):
        raise ConfigError("both --discovery-token and --discovery-endpoints must be set")
    if not all(map(str.strip, config.discovery_endpoints)):
        raise ConfigError("--discovery-endpoints must not contain empty endpoints")


def _clocks(config: AllOptions) -> None:
    heartbeat = config.heartbeat_interval
    election = config.election_timeout
    if heartbeat == 0:
        raise ConfigError("--heartbeat-interval must be >0 (set to 0ms)")
    if election == 0:
        raise ConfigError("--election-timeout must be >0 (set to 0ms)")
    if 5 * heartbeat > election:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as 5 times as "
            f"--heartbeat-interval[{heartbeat}ms]"
        )
    if election > _MAX_ELECTION_MS:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, and should be set less than "
            f"{_MAX_ELECTION_MS}ms"
        )


def _advertise_given(config: AllOptions) -> None:
    if config.listen_client_urls and not config.advertise_client_urls:
        raise ConfigError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        )


def _request_size(config: AllOptions) -> None:
    if config.max_request_bytes == 0:
        raise ConfigError("--max-request-bytes must be >0 (set to 0)")


def _compaction(config: AllOptions) -> None:
    mode = config.auto_compaction_mode
    if not mode:
        raise ConfigError("undefined auto-compaction-mode")
    if mode not in {"periodic", "revision"}:
        raise ConfigError(f"unknown auto-compaction-mode {quote(mode)}")
    parse_retention(mode, config.auto_compaction_retention)


def _backups(config: AllOptions) -> None:
    try:
        check_place(config.backup_to)
    except ValueError as error:
        raise ConfigError(f"--backup-to: {error}") from None
    try:
        Keep.parse(config.backup_keep)
        check_minutes(config.backup_keep, config.backup_every, "--backup-every")
    except ValueError as error:
        raise ConfigError(f"--backup-keep: {error}") from None
    if config.backup_every <= 0:
        raise ConfigError("--backup-every must be >0")
    if config.backup_lag <= 0:
        raise ConfigError("--backup-lag must be >0")


def _corruption(config: AllOptions) -> None:
    if config.compact_hash_check_time <= 0:
        raise ConfigError("--compact-hash-check-time must be >0 (set to 0s)")


def _required_auth(config: AllOptions) -> None:
    if config.require_auth and not config.client_cert_auth:
        raise ConfigError("--require-auth needs --client-cert-auth, or nobody could enable auth")


def _tracing(config: AllOptions) -> None:
    if not config.enable_distributed_tracing:
        return
    rate = config.distributed_tracing_sampling_rate
    reason = "positive" if rate < 0 else f"less than {_MAX_SAMPLING_RATE}"
    if not 0 <= rate <= _MAX_SAMPLING_RATE:
        raise ConfigError(
            f"distributed tracing configurition is not valid: (tracing sampling rate must be "
            f"{reason})"
        )


def _gates(config: AllOptions) -> None:
    gates = config.feature_gates
    if gates.enabled("LeaseCheckpointPersist") and not gates.enabled("LeaseCheckpoint"):
        raise ConfigError(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate "
            "LeaseCheckpoint"
        )


def check_tls_versions(low: str, high: str, cipher_suites: tuple[str, ...]) -> None:
    """Raise ConfigError if the TLS versions contradict each other or the cipher suites."""
    for version in (low, high):
        if version and version not in _TLS_VERSIONS:
            raise ConfigError(
                f"unexpected TLS version {quote(version)} (must be one of: TLS1.2, TLS1.3)"
            )
    if high and low > high:
        raise ConfigError(f"min version ({low}) is greater than max version ({high})")
    if low == "TLS1.3" and cipher_suites:
        raise ConfigError("cipher suites cannot be configured when only TLS1.3 is enabled")


def _tls(config: AllOptions) -> None:
    check_tls_versions(config.tls_min_version, config.tls_max_version, config.cipher_suites)
    _key_pair(config.cert_file, config.key_file)
    _key_pair(config.peer_cert_file, config.peer_key_file)
    _client_key_pair(config.client_cert_file, config.client_key_file)
    _client_key_pair(config.peer_client_cert_file, config.peer_client_key_file)
    names = config.peer_cert_allowed_cn
    hosts = config.peer_cert_allowed_hostname
    if names and hosts:
        raise ConfigError(
            f"AllowedCNs and AllowedHostnames are mutually exclusive "
            f"(cns=[{_quoted(names)}], hostnames=[{_quoted(hosts)}])"
        )


def _key_pair(cert: str, key: str) -> None:
    if bool(cert) != bool(key):
        raise ConfigError(f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")


def _client_key_pair(cert: str, key: str) -> None:
    if bool(cert) != bool(key):
        raise ConfigError(
            "ClientKeyFile and ClientCertFile must both be present or both absent: "
            f"key: {key}, cert: {cert}]"
        )


def _quoted(texts: tuple[str, ...]) -> str:
    return " ".join(map(quote, texts))


def _initial_cluster(config: AllOptions) -> None:
    try:
        parse_members(config.initial_cluster)
    except ValueError as error:
        raise ConfigError(f"error setting up initial cluster: {error}") from None


_RULES: tuple[Callable[[AllOptions], None], ...] = (
    _logging,
    _listening,
    _advertised,
    _one_way_to_start,
    _joining,
    _discovery,
    _clocks,
    _advertise_given,
    _request_size,
    _compaction,
    _backups,
    _corruption,
    _required_auth,
    _tracing,
    _gates,
    _tls,
    _initial_cluster,
)
