"""Counts the checks that a model skips, for one that excuses everything finds nothing."""

from collections import Counter
from collections.abc import Mapping, Sequence

_MADE, _SKIPPED = "checked: ", "not checked: "


def skips(counts: Counter[str], check: str, *, excused: object) -> bool:
    """Note an occasion for a check in the counts of a run; returns whether it is skipped."""
    counts[(_SKIPPED if excused else _MADE) + check] += 1
    return bool(excused)


def skipping_runs(runs: Sequence[Counter[str]]) -> Counter[str]:
    """For each check, the runs that have skipped it at most of its occasions."""
    return Counter(
        check
        for counts in runs
        for name in counts
        if (check := name.removeprefix(_SKIPPED)) != name and counts[name] > counts[_MADE + check]
    )


def assert_few_skip(runs: Sequence[Counter[str]], shares: Mapping[str, float]) -> None:
    """Each check is made, and skipped in no more than its share of the runs that come to it."""
    skipping = skipping_runs(runs)
    assert skipping.keys() <= shares.keys(), "a check that is skipped needs a share"
    for check, share in shares.items():
        met = sum(bool(each[_MADE + check] + each[_SKIPPED + check]) for each in runs)
        assert met, f"no run checks {check}"
        assert skipping[check] <= share * met, f"{skipping[check]} of {met} runs skip {check}"
