"""Renders metrics in the Prometheus text format, version 0.0.4.

`prometheus_client` adds the suffix `_total` to every counter, which some of etcd's names lack, and
takes ten times as long, on the loop.
"""

from collections.abc import Iterable, Sequence
from functools import cache
from itertools import accumulate
from typing import NamedTuple

from pykvd.common.histogram import Histogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

#: A rendered set of Prometheus labels, such as `{name="value"}`; empty for no labels.
Labels = str
NO_LABELS: Labels = ""


class Family(NamedTuple):
    """One Prometheus metric with all its samples.

    A sample is a pair: the name's suffix together with the labels, and the value.
    """

    name: str
    kind: str
    help: str
    samples: Sequence[tuple[str, float]]


def labels(**values: str) -> Labels:
    """A label set in the order given; values are escaped."""
    return "{" + ",".join(f'{name}="{_escape(value)}"' for name, value in values.items()) + "}"


def counter(name: str, text: str, value: float) -> Family:
    """A counter without labels."""
    return Family(name, "counter", text, [(NO_LABELS, value)])


def gauge(name: str, text: str, value: float) -> Family:
    """A gauge without labels."""
    return Family(name, "gauge", text, [(NO_LABELS, value)])


def counters(name: str, text: str, samples: Iterable[tuple[Labels, float]]) -> Family:
    """A counter with labels."""
    return Family(name, "counter", text, list(samples))


def gauges(name: str, text: str, samples: Iterable[tuple[Labels, float]]) -> Family:
    """A gauge with labels."""
    return Family(name, "gauge", text, list(samples))


def histogram(name: str, text: str, value: Histogram) -> Family:
    """A histogram without labels."""
    return histograms(name, text, [(NO_LABELS, value)])


def histograms(name: str, text: str, values: Iterable[tuple[Labels, Histogram]]) -> Family:
    """A histogram with labels."""
    return Family(
        name, "histogram", text, [sample for each in values for sample in _buckets(*each)]
    )


def _buckets(label_set: Labels, value: Histogram) -> list[tuple[str, float]]:
    """The cumulative counts, the sum and the count of one histogram."""
    # The counts may be newer than the sum, because another thread may be recording values.
    totals = list(accumulate(value.counts))
    out: list[tuple[str, float]] = list(
        zip(_bucket_names(label_set, tuple(value.bounds)), totals, strict=True)
    )
    out += [(f"_sum{label_set}", value.sum), (f"_count{label_set}", totals[-1])]
    return out


@cache
def _bucket_names(label_set: Labels, bounds: tuple[float, ...]) -> list[str]:
    start = label_set[:-1] + "," if label_set else "{"
    return [f'_bucket{start}le="{bound}"}}' for bound in [*map(_bound, bounds), "+Inf"]]


def _bound(value: float) -> str:
    """Format a bucket's upper bound as Go does, because the text identifies the series."""
    if value >= 1e6:
        return f"{value:e}"
    # Twelve digits print a bound such as 0.001 * 2**n exactly, and hide binary rounding errors.
    return f"{value:.12g}"


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def render(families: Iterable[Family]) -> bytes:
    """The text of all families, sorted by name."""
    lines: list[str] = []
    for name, kind, text, samples in sorted(families):
        lines.append(f"# HELP {name} {text}\n# TYPE {name} {kind}\n")
        lines += [f"{name}{suffix} {value}\n" for suffix, value in samples]
    return "".join(lines).encode()
