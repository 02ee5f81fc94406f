"""The metric of when certificates expire."""

from collections.abc import Iterator, Mapping

from pykvd.api.metrics.exposition import Family, gauges, labels
from pykvd.net.tls.inventory import certificates


def families(files: Mapping[str, str]) -> Iterator[Family]:
    """One sample for each certificate that the files, given by flag, hold now."""
    samples = {
        labels(flag=each.flag, subject=each.subject, serial=each.serial): each.expires
        for each in certificates(files)
    }
    if samples:
        text = "When a certificate in the file of a flag expires, in seconds since the epoch."
        yield gauges("pykvd_certificate_expiry_timestamp_seconds", text, samples.items())
