"""Parses the Prometheus text format."""

import re
from collections import defaultdict

_SAMPLE = re.compile(r"^([A-Za-z_:][A-Za-z0-9_:]*)(?:\{(.*)\})? (\S+)", re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


class Samples:
    """The samples of one scrape of /metrics; lines that are not samples are ignored."""

    def __init__(self, text: str = "") -> None:
        self._samples: dict[str, list[tuple[str, float]]] = {}
        for name, labels, value in _SAMPLE.findall(text):
            try:
                number = float(value)
            except ValueError:
                continue
            if abs(number) < float("inf"):
                self._samples.setdefault(name, []).append((labels, number))

    def __bool__(self) -> bool:
        return bool(self._samples)

    def since(self, earlier: "Samples") -> "Samples":
        """The increase of each series since an earlier scrape; new or reset ones count from 0."""
        found = Samples()
        for name, samples in self._samples.items():
            before = dict(earlier._samples.get(name, ()))
            found._samples[name] = [
                (labels, value - old if (old := before.get(labels, 0)) <= value else value)
                for labels, value in samples
            ]
        return found

    def sums(self) -> dict[str, float]:
        """The sum of each metric over its labels."""
        return {name: sum(value for _, value in each) for name, each in self._samples.items()}

    def each(self, name: str) -> list[tuple[dict[str, str], float]]:
        """The labels and the value of each sample of a metric."""
        return [(dict(_LABEL.findall(text)), value) for text, value in self._samples.get(name, ())]

    def value(self, name: str) -> float | None:
        """The largest value of a metric; None if it is missing."""
        return max((value for _, value in self._samples.get(name, ())), default=None)

    def label(self, name: str, label: str) -> str:
        """A label of the first sample of a metric; empty if it is missing."""
        return next((labels.get(label, "") for labels, _ in self.each(name)), "")

    def quantile(self, name: str, share: float, at_least: int, **having: str) -> float:
        """A lower bound for a quantile of a histogram: the start of the bucket that holds it.

        At least `at_least` observations are above the bound. `having` selects samples by label.
        """
        counts: dict[float, float] = defaultdict(float)
        for labels, count in self.each(f"{name}_bucket"):
            if having.items() <= labels.items():
                try:
                    counts[float(labels.get("le", ""))] += count
                except ValueError:
                    continue
        total = max(counts.values(), default=0)
        passed = (
            bound
            for bound, count in counts.items()
            if count < share * total and total - count >= at_least
        )
        return max(passed, default=0)
