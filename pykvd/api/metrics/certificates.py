"""The metrics of the TLS files that are loaded, and of the clients' certificates."""

import time
from collections import defaultdict
from collections.abc import Iterator, Sequence

from pykvd.common.exposition import Family, Labels, gauges, labels
from pykvd.net.tls.chains import needed_cas
from pykvd.net.tls.inventory import Certificate, parse_all
from pykvd.net.tls.loaded import LoadedFile
from pykvd.net.transport.client_certificates import anchors, expiries
from pykvd.net.transport.statistics import Counters

#: The most clients whose certificate expiry gets a metric series.
CLIENTS_MAX = 20
#: The flag of each CA file, and those of the certificates that are used on the same connections.
_USED_WITH = {
    "trusted-ca-file": ("cert-file",),
    "peer-trusted-ca-file": ("peer-cert-file", "peer-client-cert-file"),
    "cacert": ("cert",),
}


def families(files: Sequence[LoadedFile], listeners: Sequence[Counters]) -> Iterator[Family]:
    """Yield the metrics of the loaded TLS files; `listeners` are the counters of client ports.

    A flag may occur several times: each context and each worker loads its files for itself.
    """
    if not files:
        return
    yield gauges(
        "pykvd_certificate_expiry_timestamp_seconds",
        "When a certificate that is loaded from the file of a flag expires, in epoch seconds.",
        {
            _labels(file.flag, each): each.expires
            for file in files
            for each in parse_all(file.certificates)
        }.items(),
    )
    yield gauges(
        "pykvd_needed_ca_expiry_timestamp_seconds",
        "When a loaded CA expires on which a certificate in use depends, in epoch seconds.",
        _needed_cas(files, listeners).items(),
    )
    failed = {each.flag for each in files if each.reload_failed}
    yield gauges(
        "pykvd_tls_reload_failed",
        "Whether the file of a flag has changed and could not be loaded.",
        {labels(flag=each.flag): int(each.flag in failed) for each in files}.items(),
    )


def _needed_cas(files: Sequence[LoadedFile], listeners: Sequence[Counters]) -> dict[Labels, float]:
    loaded: dict[str, set[tuple[bytes, ...]]] = defaultdict(set)
    for file in files:
        loaded[file.flag].add(file.certificates)
    client_anchors = anchors([each.certificates for each in listeners], time.time())
    samples = {}
    for ca_flag, own_flags in _USED_WITH.items():
        own = [der for flag in own_flags for chain in loaded[flag] for der in chain]
        accepted = client_anchors if ca_flag == "trusted-ca-file" else set()
        for trusted in loaded[ca_flag]:
            for each in needed_cas(trusted, own, accepted):
                samples[_labels(ca_flag, each)] = each.expires
    return samples


def _labels(flag: str, certificate: Certificate) -> Labels:
    return labels(flag=flag, subject=certificate.subject, serial=certificate.serial)


def of_clients(listeners: Sequence[Counters]) -> Iterator[Family]:
    """Yield a sample for each of the clients whose certificates expire first."""
    if found := expiries([each.certificates for each in listeners], time.time()):
        first = sorted(found, key=found.__getitem__)[:CLIENTS_MAX]
        yield gauges(
            "pykvd_client_certificate_expiry_timestamp_seconds",
            "When a certificate that a client uses expires, in seconds since the epoch.",
            ((labels(common_name=name), found[name]) for name in first),
        )
