"""The metrics of certificate expiry times."""

import time
from collections.abc import Iterator, Mapping, Sequence

from pykvd.api.metrics.exposition import Family, gauges, labels
from pykvd.net.tls.inventory import certificates
from pykvd.net.transport.client_certificates import expiries
from pykvd.net.transport.statistics import Counters

#: Most clients that get a series.
CLIENTS_MAX = 20


def families(files: Mapping[str, str]) -> Iterator[Family]:
    """Yield a sample for each certificate now in `files`, which maps flags to paths."""
    samples = {
        labels(flag=each.flag, subject=each.subject, serial=each.serial): each.expires
        for each in certificates(files)
    }
    if samples:
        text = "When a certificate in the file of a flag expires, in seconds since the epoch."
        yield gauges("pykvd_certificate_expiry_timestamp_seconds", text, samples.items())


def of_clients(listeners: Sequence[Counters]) -> Iterator[Family]:
    """Yield a sample for each of the clients whose certificates expire first."""
    if found := expiries([each.certificates for each in listeners], time.time()):
        first = sorted(found, key=found.__getitem__)[:CLIENTS_MAX]
        yield gauges(
            "pykvd_client_certificate_expiry_timestamp_seconds",
            "When a certificate that a client uses expires, in seconds since the epoch.",
            ((labels(common_name=name), found[name]) for name in first),
        )
