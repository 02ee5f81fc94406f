import pytest

from benchmarks.report import CPU, RATE, behind_etcd, markdown, medians, number


@pytest.mark.parametrize(
    ("value", "text"),
    [(40_510, "41,000"), (1.749, "1.7"), (1, "1.0"), (9.96, "10"), (0.00503, "0.0050"), (0, "0")],
)
def test_numbers_are_rounded_to_two_significant_digits(value, text):
    assert number(value) == text


def test_the_median_over_rounds_is_computed_separately_for_each_metric():
    rounds = [{"etcd": {"put": {RATE: a, CPU: b}}} for a, b in ((100, 20), (900, 10), (200, 90))]
    assert medians(rounds) == {RATE: {"put": {"etcd": 200}}, CPU: {"put": {"etcd": 20}}}


def test_a_server_that_failed_one_benchmark_round_gets_no_median():
    rows = {"put": {RATE: 1000}}
    rounds = [{"pykvd": rows, "etcd": rows}, {"pykvd": {}, "etcd": rows}]
    assert medians(rounds) == {RATE: {"put": {"etcd": 1000}}}


@pytest.mark.parametrize(
    ("title", "etcd", "behind"),
    [
        (RATE, 1500, ["pure"]),
        (RATE, 3000, ["pure", "compiled"]),
        (RATE, 1240, []),
        (CPU, 1500, ["compiled"]),
        (CPU, 3000, []),
    ],
)
def test_the_report_detects_which_builds_perform_worse_than_etcd(title, etcd, behind):
    assert behind_etcd(title, {"pure": 1200, "compiled": 2000, "etcd": etcd}) == behind


def test_the_report_has_one_table_per_metric_with_etcds_wins_in_bold():
    found = {
        "etcd": {"put": {RATE: 12_345}, "get": {RATE: 50}, "": {"memory, MB": 100}},
        "pykvd": {"put": {RATE: 24_000}, "": {"memory, MB": 150}},
    }
    assert markdown(medians([found]), ["pykvd", "etcd"]).splitlines() == [
        "| requests/s | pykvd | etcd |",
        "| --- | ---: | ---: |",
        "| put | 24,000 | 12,000 |",
        "| get | - | 50 |",
        "",
        "|  | pykvd | etcd |",
        "| --- | ---: | ---: |",
        "| memory, MB | 150 | **100** |",
    ]
