"""The metric of certificate expiry times."""

from collections.abc import Iterator, Mapping

from pykvd.api.metrics.exposition import Family, gauges, labels
from pykvd.net.tls.inventory import certificates


def families(files: Mapping[str, str]) -> Iterator[Family]:
    """Yield a sample for each certificate now in `files`, which maps flags to paths."""
    samples = {
        labels(flag=each.flag, subject=each.subject, serial=each.serial): each.expires
        for each in certificates(files)
    }
    if samples:
        text = "When a certificate in the file of a flag expires, in seconds since the epoch."
        yield gauges("pykvd_certificate_expiry_timestamp_seconds", text, samples.items())
