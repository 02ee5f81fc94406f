"""The pure parts of history, diff, tree, top, --at and of v2's ls."""

from collections.abc import Iterator
from datetime import datetime
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvctl.commands.top import TITLES, Reading, compare, fitting
from pykvctl.commands.tree import build
from pykvctl.commands.v2 import names_below
from pykvctl.connection.metrics import parse_metrics
from pykvctl.errors import BadArgumentsError
from pykvctl.tasks.revision_times import parse_time
from pykvd.client.history.differences import Difference, differences
from pykvd.common.gotext.durations import SECOND
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

KEYS = st.binary(min_size=1, max_size=4).map(lambda key: key.translate(None, b"\0") or b"k")
PATHS = st.lists(st.text("ab/", min_size=1, max_size=6).map(str.encode), unique=True)
STORES = st.dictionaries(KEYS, st.integers(1, 3), max_size=8)


def pairs(store: dict[bytes, int]) -> Iterator[kvpb.KeyValue]:
    """Pairs in key order, from keys and their mod revisions."""
    return (kvpb.KeyValue(key=key, mod_revision=store[key]) for key in sorted(store))


@given(STORES, STORES)
def test_applying_the_computed_diff_to_the_old_keys_yields_the_new_keys(
    old: dict[bytes, int], new: dict[bytes, int]
) -> None:
    store = dict(old)
    for each in differences(pairs(old), pairs(new), lambda pair: pair.mod_revision):
        if each.after is None:
            assert each.before is not None
            del store[each.before.key]
        else:
            assert (each.before is None) == (each.after.key not in old)
            assert store.get(each.after.key) != each.after.mod_revision
            store[each.after.key] = each.after.mod_revision
    assert store == new


def test_diff_marks_added_removed_and_changed_keys_with_plus_minus_and_tilde() -> None:
    pair = kvpb.KeyValue(key=b"k")
    found = [Difference(None, pair), Difference(pair, None), Difference(pair, pair)]
    assert [each.sign for each in found] == ["+", "-", "~"]


@given(PATHS)
def test_the_tree_command_counts_each_key_once_in_every_parent_prefix(keys: list[bytes]) -> None:
    root = build(b"", (kvpb.KeyValue(key=key, value=b"v") for key in sorted(keys)))
    assert root.keys == len(keys)
    assert root.size == sum(len(key) + 1 for key in keys)
    for node in root.walk(-1):
        below = [key for key in keys if key.startswith(node.path)]
        if node.children:
            deeper = sum(child.keys for child in node.children)
            assert deeper + (node.path in keys) == node.keys == len(below)
            assert node is root or node.path.endswith(b"/")


@given(PATHS)
def test_ls_lists_each_top_level_path_segment_once(keys: list[bytes]) -> None:
    names = list(names_below(iter(sorted(keys)), b"", deep=False, mark=False))
    assert len(set(names)) == len(names)
    for key in keys:
        assert any(key.startswith(name) for name in names)
    deep = list(names_below(iter(sorted(keys)), b"", deep=True, mark=False))
    assert {key for key in keys if not key.endswith(b"/")} <= set(deep)


NOW = 1_767_225_600 * SECOND  # 2026-01-01T00:00:00Z


@pytest.mark.parametrize(
    ("text", "ago"),
    [
        ("10m", 600 * SECOND),
        ("1.5s", 3 * SECOND // 2),
        ("2d", 2 * 86_400 * SECOND),
        ("1d12h", 36 * 3600 * SECOND),
        ("0s", 0),
        ("2d ago", 2 * 86_400 * SECOND),
        ("2025-12-31 23.20Z", 2400 * SECOND),
        ("2025-12-31_23.59.30Z", 30 * SECOND),
        ("2025-12-31 23:00:00 +0000", 3600 * SECOND),
        ("18:55-05:00", 300 * SECOND),
        ("00:55+01:00", 300 * SECOND),
        ("2025-12-31T23:00Z", 3600 * SECOND),
        ("2025-12-31T23:59:59.25+00:00", 3 * SECOND // 4),
        ("2026-01-01T01:00:00+01:00", 0),
    ],
)
def test_relative_and_absolute_time_arguments_are_parsed_to_the_expected_instant(
    text: str, ago: int
) -> None:
    assert parse_time(text, NOW) == NOW - ago


@pytest.mark.parametrize("day", ["2025-12-30", "20251230", "2025-W02-3"])
def test_iso_times_are_read_as_python_does(day: str) -> None:
    clocks = "14", "14:05", "1405", "14:05:30", "140530", "14:05:30.123456789", "14:05:30,5"
    zones = "", "Z", "+01", "-05:00", "+0530"
    for rest in ["", "T14:05-05", *map("".join, product("Tt _-", clocks, zones))]:
        expected = datetime.fromisoformat(day + rest).timestamp()
        assert parse_time(day + rest, NOW) / SECOND == pytest.approx(expected, abs=1e-6), rest


def test_a_time_without_a_date_means_today_in_local_time_and_is_refused_if_in_the_future() -> None:
    now = parse_time("2026-01-01T15:00", NOW)
    assert parse_time("14:05", now) == now - 55 * 60 * SECOND
    with pytest.raises(BadArgumentsError, match="add the date"):
        parse_time("15:05", now)


@pytest.mark.parametrize(
    "rest",
    [
        "_14-05",
        "T14-20",
        "_14-05-30",
        " 14,20",
        " 14.5",
        " 5:43",
        " 14:20.30",
        " 14:05-20",
        "+01:00",
        " ago",
    ],
)
def test_a_date_followed_by_an_ambiguous_or_invalid_time_is_refused(rest: str) -> None:
    with pytest.raises(BadArgumentsError, match="bad time"):
        parse_time("2025-12-30" + rest, NOW)


@pytest.mark.parametrize(
    "text", ["", "10", "5:43", "yesterday", "1d2", "d", "2026-13-01", "2026-01-01T25"]
)
def test_text_that_is_not_a_time_is_refused(text: str) -> None:
    with pytest.raises(BadArgumentsError, match="bad time"):
        parse_time(text, NOW)


def test_parsing_prometheus_text_sums_each_metric_over_its_labels() -> None:
    text = (
        "# HELP calls Calls.\n# TYPE calls counter\n"
        'calls{method="Put",note="} 9"} 3\ncalls{method="Range"} 4.5\nup 1 1700000000\nodd x\n'
    )
    assert parse_metrics(text) == {"calls": 7.5, "up": 1.0}


def reading(name: str, at: float, applied: int, requests: float | None) -> Reading:
    """A look at a member whose log and store are as told."""
    status = rpc.StatusResponse(raftIndex=applied, raftAppliedIndex=applied)
    return Reading(name, at, status, requests, "")


def test_top_computes_each_members_lag_and_request_rate_from_two_samples() -> None:
    before = [reading("a", 1.0, 5, 100.0), reading("b", 1.0, 5, None)]
    now = [
        reading("a", 3.0, 9, 151.0),
        reading("b", 3.0, 6, None),
        Reading("c", 3.0, None, None, "down"),
    ]
    rows = compare(before, now)
    assert [(row.lag, row.requests_per_s, row.note) for row in rows] == [
        (0, 25.0, ""),
        (3, None, ""),
        (None, None, "down"),
    ]
    # A member that has started anew counts from nothing.
    assert compare(now, [reading("a", 4.0, 9, 3.0)])[0].requests_per_s == 0.0


@pytest.mark.parametrize(
    ("width", "note", "left_out"),
    [
        (145, "-", set()),
        (115, "-", {"note"}),
        (95, "-", {"note", "term", "in use", "index"}),
        (106, "learner", {"term", "in use"}),
        (
            30,
            "learner",
            {"term", "in use", "index", "id", "db size", "endpoint", "requests/s", "latency"},
        ),
        (40, "-", {"note", "term", "in use", "index", "id", "db size", "endpoint"}),
    ],
)
def test_the_top_command_drops_columns_to_fit_a_narrow_terminal(
    width: int, note: str, left_out: set[str]
) -> None:
    cells = ["http://10.0.0.1:2379", "5b87eb416de7fc4f", "false", "2", "8035"]
    cells += ["0", "412", "74 MB", "37 MB", note, "0.3.0 pure", "2", "n1", "0.4ms"]
    shown = [TITLES[at] for at in fitting([cells], width)]
    left_out = left_out | ({"release", "level"} if width < 145 else set())
    assert shown == [title for title in TITLES if title not in left_out]


def test_top_at_80_columns_still_shows_release_and_feature_level_when_members_differ_in_them() -> (
    None
):
    cells = ["http://10.0.0.1:2379", "5b87eb416de7fc4f", "false", "2", "8035"]
    cells += ["0", "412", "74 MB", "37 MB", "-"]
    rows = [[*cells, "0.3.0 pure", "1 of 2", "n1", "1ms"], [*cells, "0.2.0", "1", "n2", "1ms"]]
    assert [TITLES[at] for at in fitting(rows, 80)][-4:-2] == ["release", "level"]
