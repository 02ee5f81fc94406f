"""The command: its rounds, its errors, and what it writes into the manual."""

import re
import shutil

import pytest
from click.testing import CliRunner

from benchmarks import manual
from benchmarks.__main__ import main
from benchmarks.command import Measurement
from benchmarks.errors import BenchmarkError
from benchmarks.report import CPU, RATE
from benchmarks.servers import REPOSITORY


def run(*words):
    # The runner restores the variable, which the command removes.
    return CliRunner().invoke(
        main, words, env={"PYTHONDONTWRITEBYTECODE": None}, catch_exceptions=False
    )


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("load --servers zookeeper", "zookeeper is not etcd"),
        ("load --only nothing", "matches none of"),
        ("load --only (", "unterminated"),
        ("bulk --keys 0", "not in the range"),
        ("manual --rounds 2", "not in the range"),
    ],
)
def test_the_benchmark_command_fails_with_a_message_on_bad_arguments(words, message):
    result = run(*words.split())
    assert result.exit_code
    assert message in result.output


@pytest.mark.parametrize(("side_by_side", "order"), [(False, "bbccaa"), (True, "bcabca")])
def test_benchmarked_servers_alternate_and_a_failure_stops_only_that_server(side_by_side, order):
    turns = []

    def measure(name):
        for row in "xy":
            turns.append(name)
            if name + row == "by":
                raise BenchmarkError("gone")
            yield row, {RATE: 1}

    command = Measurement(name="m", callback=measure, side_by_side=side_by_side)
    found, failures = command.round(1, "abc", {})
    assert "".join(turns) == order
    assert {name: "".join(rows) for name, rows in found.items()} == {"a": "xy", "b": "x", "c": "xy"}
    assert failures == ["m failed on b: gone"]


@pytest.mark.long
def test_the_bandwidth_benchmark_prints_a_column_for_an_earlier_release():
    result = run("bandwidth", "--rounds=1", "--megabytes=20", "--only=defragment")
    assert "| median Put, ms | pykvd | 0.8.0 |" in result.output


def test_the_bulk_benchmark_reports_a_nonzero_cpu_cost_for_each_job():
    result = run("bulk", "--servers=pykvd", "--rounds=1", "--keys=300")
    costs = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(costs)) == (0, 17), result.output
    assert "0" not in costs


def test_the_commands_benchmark_reports_nonzero_figures_for_every_row():
    result = run("commands", "--servers=pykvd", "--rounds=1", "--keys=300")
    figures = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(figures)) == (0, 2 * 18 + 3), result.output
    assert "0" not in figures


@pytest.mark.long
def test_the_follow_benchmark_reports_the_memory_under_changes_and_the_last_wait():
    result = run("follow", "--rounds=1", "--keys=100", "--rate=100", "--seconds=0.2")
    assert result.exit_code == 0, result.output
    for row in ("memory, MB", "second 0.2 s of 100 changes a second", "last change until its run"):
        assert row in result.output


@pytest.mark.long
def test_the_benchmark_of_steady_jobs_reports_the_servers_memory_as_they_run():
    result = run("job-memory", "--rounds=1", "--jobs=200")
    assert result.exit_code == 0, result.output
    for row in ("memory, MB", "after 100 jobs", "after 200 jobs"):
        assert row in result.output


def test_the_benchmark_of_restored_members_reports_nonzero_figures_for_one_and_three():
    result = run("restored", "--servers=pykvd", "--rounds=1", "--keys=300")
    figures = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(figures)) == (0, 2 * 3), result.output
    assert "0" not in figures


def test_the_steady_benchmark_reports_nonzero_figures_for_the_chosen_rows():
    rows = "--only=put-50|event-3|connect|renew"
    result = run("steady", "--servers=pykvd", "--rounds=1", "--seconds=0.1", rows)
    figures = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(figures)) == (0, 3 * 4), result.output
    assert "0" not in figures


@pytest.mark.long
def test_the_scale_benchmark_reports_a_nonzero_cpu_cost_for_each_row():
    result = run("scale", "--servers=pykvd", "--rounds=1", "--count=20")
    costs = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(costs)) == (0, 8), result.output
    assert "0" not in costs


def test_benchmarking_only_defrag_also_runs_the_compaction_that_it_depends_on():
    result = run("commands", "--servers=pykvd", "--rounds=1", "--keys=300", "--only=defrag")
    rows = re.findall(r"\| `(.*)` \|", result.stdout)
    assert (result.exit_code, rows) == (0, ["compaction --physical", "defrag"] * 2), result.output


@pytest.mark.long
def test_the_everyday_benchmark_reports_its_rows_for_each_interface_and_size():
    result = run("everyday", "--rounds=1", "--size=2")
    assert result.exit_code == 0, result.output
    assert len(re.findall(r"`undo` of N deleted keys( \| [\d.,]+){3} \|", result.stdout)) == 2


def test_the_history_benchmark_reports_rows_for_two_revision_counts():
    result = run("history", "--servers=pykvd", "--rounds=1", "--revisions=50")
    rows = re.findall(r"(\d+) revisions \| [\d.,]+ \|", result.stdout)
    assert (result.exit_code, rows) == (0, (["50"] * 3 + ["500"] * 3) * 2), result.output


@pytest.mark.long
def test_the_benchmark_of_reads_at_past_revisions_reports_all_its_figures():
    result = run("past", "--servers=pykvd", "--rounds=1", "--keys=30")
    figures = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(figures)) == (0, 2 * 6), result.output


def test_the_bulk_benchmark_reports_a_single_clients_latency_during_each_job():
    result = run("bulk", "--servers=pykvd", "--rounds=1", "--keys=300", "--lone-caller")
    times = re.findall(r"\| ([\d.,]+) \|", result.stdout)
    assert (result.exit_code, len(times)) == (0, 2 * 17), result.output
    assert "0" not in times


@pytest.mark.long
def test_the_lists_benchmark_succeeds_and_prints_its_result_rows():
    result = run("lists", "--servers=pykvd", "--rounds=1", "--megabytes=1")
    assert result.exit_code == 0, result.output
    assert result.stdout.count("| 200 of 0.1 MB |") == 3


def test_benchmark_figures_are_written_to_the_manual_only_after_all_rounds_finish(
    monkeypatch, tmp_path
):
    measured, failing = [], {("outages", 1)}
    rows = {
        "etcd-tool": {"Put, 100 clients": [RATE, CPU]},
        "outages": {"leader killed": ["pause of writes, s"], "cut off": ["failed calls"]},
        "workers": {"no-op jobs": [RATE]},
    }

    def known_round(self, number, names, params):
        measured.append(self.name)
        own = rows.get(self.name, {"": ["start, s"]}).items()
        found = {
            name: {row: dict.fromkeys(titles, value) for row, titles in own}
            for name, value in zip(names, (3, 1, 2, 4)[: len(names)], strict=True)
        }
        return found, ["gone"] * ((self.name, number) in failing)

    def call(*words):
        measured.clear()
        return run("manual", f"--results={tmp_path}", *words)

    versions = {"pykvd": "1", "build/compiled": "1 compiled", "etcd": "3"}
    monkeypatch.setattr(Measurement, "round", known_round)
    monkeypatch.setattr(manual, "version", versions.get)
    monkeypatch.setattr(manual, "python_version", {"pykvd": "newest", ".venv": "Debian's"}.get)
    monkeypatch.setattr(manual, "describe", str)
    monkeypatch.setattr(manual, "require", str)
    monkeypatch.setattr(manual, "REPOSITORY", tmp_path)
    shutil.copytree(REPOSITORY / "docs", tmp_path / "docs")
    shutil.copy(REPOSITORY / "README.md", tmp_path)
    page = tmp_path / "docs/performance.md"
    marks = (f"<!-- figures: {n} -->stale<!-- end -->" for n in ("outages", "puts-pure"))
    old = f"{page.read_text()}\n## A pause\n{' kept '.join(marks)}"
    page.write_text(old)

    assert "call again to complete outages" in call().output
    assert page.read_text() == old
    failing.clear()
    assert (call().exit_code, measured) == (0, ["outages"])
    new = page.read_text()
    table, ratio = new.partition("## A pause")[2].split(" kept ")
    assert "| leader killed | 3.0 | 1.0 | **2.0** |" in table
    assert "cut off" not in table
    assert "| cut off | 3.0 |" in (tmp_path / "docs/reference/benchmarks.md").read_text()
    assert "| requests/s | newest | Debian's | etcd |" in new
    assert ratio == "<!-- figures: puts-pure -->3.0<!-- end -->"
    assert ">0.67<" in (tmp_path / "docs/images/speed.svg").read_text()

    assert (call("--again=idle").exit_code, measured) == (0, ["idle"] * 3)
    assert page.read_text() == new
    page.write_text(old)
    assert call("--only=outages").exit_code == 0
    assert page.read_text().endswith(f"{table} kept <!-- figures: puts-pure -->stale<!-- end -->")
    versions["etcd"] = "4"
    assert "remove it first" in call().output
    versions["build/compiled"] = "1"
    assert "not 1 compiled" in call().output
