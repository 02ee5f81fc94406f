"""Metrics of the quotas for prefixes; there are none without a quota."""

from collections.abc import Iterator
from functools import lru_cache

from pykvd.api.metrics.exposition import Family, Labels, counters, gauges, labels
from pykvd.common.gotext.quoting import quote
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.quotas import MAX_QUOTAS


def families(applier: Applier) -> Iterator[Family]:
    """The limits and the use of each quota."""
    quotas, revision = applier.quotas.by_prefix.values(), applier.store.revision
    if not quotas:
        return
    named = [(_labels(each.prefix), each) for each in quotas]
    uses = [(name, each.message(revision)) for name, each in named]
    yield gauges(
        "pykvd_prefix_quota_used_bytes",
        "Bytes of the live keys and values below a prefix that has a quota.",
        ((name, each.used_bytes) for name, each in uses),
    )
    yield gauges(
        "pykvd_prefix_quota_used_keys",
        "Live keys below a prefix that has a quota.",
        ((name, each.used_keys) for name, each in uses),
    )
    yield gauges(
        "pykvd_prefix_quota_max_bytes",
        "The limit of bytes of a prefix, if it has one.",
        ((name, each.max_bytes) for name, each in named if each.max_bytes),
    )
    yield gauges(
        "pykvd_prefix_quota_max_keys",
        "The limit of keys of a prefix, if it has one.",
        ((name, each.max_keys) for name, each in named if each.max_keys),
    )
    yield gauges(
        "pykvd_prefix_quota_enforced",
        "1 if the quota refuses writes; 0 if it only warns, or its keys are still being counted.",
        ((name, int(not (each.warn or each.uncounted))) for name, each in named),
    )


def counts(applier: Applier) -> Iterator[Family]:
    """The writes beyond each quota."""
    if quotas := applier.quotas.by_prefix.values():
        yield counters(
            "pykvd_prefix_quota_exceeded_total",
            "Writes that the quota refused, or warned about.",
            ((_labels(each.prefix), each.exceeded) for each in quotas),
        )


@lru_cache(MAX_QUOTAS)
def _labels(prefix: bytes) -> Labels:
    # Quoting keeps the labels of different binary prefixes different.
    return labels(prefix=quote(prefix)[1:-1])
