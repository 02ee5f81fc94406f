"""Compares the settings and releases of two callers. Pure; it names options, never their values."""

import re

from pykvd.daemon.protocol import Settings

#: Setting any of these options makes the server a member of a cluster.
CLUSTER = ("join", "initial_cluster", "discovery", "discovery_srv", "discovery_endpoints")
#: Options that restrict access or protect the data.
PROTECTIONS = (
    *("cert_file", "auto_tls", "trusted_ca_file", "client_cert_auth", "client_crl_file"),
    *("peer_cert_file", "peer_auto_tls", "peer_trusted_ca_file", "peer_client_cert_auth"),
    *("peer_crl_file", "peer_cert_allowed_cn", "peer_cert_allowed_hostname"),
    *("client_cert_allowed_hostname", "tls_min_version", "cipher_suites", "host_whitelist"),
    *("require_auth", "audit_log", "backup_to", "backup_key_file"),
)
_STRONGER = {"auto_tls": "cert_file", "peer_auto_tls": "peer_cert_file"}
_UNSAFE = ("unsafe_no_fsync", "peer_skip_client_san_verification")


def differences(old: Settings, new: Settings) -> list[str]:
    """Return the names of the options that differ between two settings."""
    return sorted(name for name in {*old, *new} if old.get(name) != new.get(name))


def in_cluster(settings: Settings) -> bool:
    """Return whether the settings name other members, or a way to find them."""
    return any(map(settings.get, CLUSTER))


def loss(old: Settings, new: Settings) -> str:
    """Describe what changing the settings would give up, such as "leave the cluster"; else empty.

    The text is worded to follow "would".
    """
    if in_cluster(old) and not in_cluster(new):
        return "leave the cluster"
    names = [name for name in differences(old, new) if weakens(name, old, new)]
    return f"drop protection ({', '.join(names)})" if names else ""


def weakens(name: str, old: Settings, new: Settings) -> bool:
    """Whether the option `name` is less safe in `new` than in `old`, as when TLS is turned off."""
    if name in PROTECTIONS:
        return bool(old.get(name)) and not (new.get(name) or new.get(_STRONGER.get(name, name)))
    if name.startswith("listen_"):
        before = str(old.get(name))
        after = str(new.get(name))
        return "https://" in before and "http://" not in before and "http://" in after
    return name in _UNSAFE and bool(new.get(name))


def numbers(release: str) -> list[int]:
    """Return the first three numbers of a release's version, for comparing releases."""
    return [int(each) for each in re.findall(r"\d+", release)[:3]]


def is_older(one: str, other: str) -> bool:
    """Whether release `one` is older than `other`, comparing only major and minor versions."""
    return numbers(one)[:2] < numbers(other)[:2]
