"""Metrics of the settings that all members should share, and of a set-up that was not finished."""

from collections.abc import Iterator, Mapping, Sequence

from pykvd.common.exposition import Family, gauge, gauges, labels
from pykvd.config import Config
from pykvd.config.catalog import OPTIONS
from pykvd.net.tls.loaded import LoadedFile
from pykvd.store.apply.applier import Applier
from pykvd.store.auth.tokens import Tokens
from pykvd.store.auth.v2_auth import is_v2_unprotected

#: The flags that all members should share; otherwise the cluster behaves differently from one
#: member or leader to the next. Metrics need no login, so no path, URL or secret belongs here.
SHARED = (
    *("heartbeat-interval", "election-timeout", "pre-vote"),
    *("quota-backend-bytes", "max-request-bytes", "max-txn-ops"),
    *("auto-compaction-mode", "auto-compaction-retention", "early-compaction"),
    *("auto-disarm", "snapshot-format"),
    *("backup-every", "backup-keep", "backup-log", "backup-lag"),
    *("max-learners", "min-members", "remove-dead-after"),
    *("client-cert-auth", "peer-client-cert-auth", "auth-token-ttl", "enable-v2"),
    *("require-auth", "audit-log"),
)
#: The flags of files that all members should share; otherwise only some members accept a
#: certificate.
SHARED_FILES = ("trusted-ca-file", "client-crl-file", "peer-crl-file")
#: The --peer-cert-allowed-cn of a cluster that `pykvctl init` has set up.
INIT_PEER_NAME = "pykvd-member"


def families(
    config: Config, tokens: Tokens, files: Sequence[LoadedFile], *, has_auth: bool
) -> Iterator[Family]:
    """Yield the metrics of a member with these settings, which has loaded `files`."""
    options = (OPTIONS[flag] for flag in SHARED)
    values = {each.flag: each.kind.show(getattr(config, each.field_name)) for each in options}
    # The doctor and an alert tell by "0" that nothing compacts, which other values can mean too.
    if not config.compaction_retention:
        values["auto-compaction-retention"] = "0"
    values["auth-token"] = tokens.setting
    fingerprints = {each.flag: each.fingerprint for each in files}
    values |= {flag: fingerprints.get(flag, "none") for flag in SHARED_FILES}
    yield gauges(
        "pykvd_setting_info",
        "The value of a flag that all members should share.",
        ((labels(flag=flag, value=value), 1) for flag, value in values.items()),
    )
    # Only clusters set up by `pykvctl init` are expected to enable auth. Others, such as that of
    # Kubernetes, rely on client certificates alone by design.
    is_of_init = config.client_cert_auth and INIT_PEER_NAME in config.peer_cert_allowed_cn
    yield gauge(
        "pykvd_setup_unfinished",
        "Whether it was set up by pykvctl init, and auth is still off.",
        int(is_of_init and not has_auth),
    )


def v2_unprotected(applier: Applier) -> Family:
    """Return the metric that shows whether v2 auth is on without v3 auth."""
    return gauge(
        "pykvd_v2_unprotected",
        "Whether v2 auth is on while v3 auth is off, so that any v3 client reaches the v2 keys.",
        int(is_v2_unprotected(applier.store, applier.auth)),
    )


def differing_keys(differs: Mapping[tuple[int, str], bool]) -> Family:
    """Return the metric that shows, by peer and flag, whether the peer has loaded another key."""
    return gauges(
        "pykvd_peer_key_differs",
        "Whether a peer has loaded another key for a flag than this member.",
        (
            (labels(To=f"{member:x}", flag=flag), int(is_different))
            for (member, flag), is_different in differs.items()
        ),
    )
