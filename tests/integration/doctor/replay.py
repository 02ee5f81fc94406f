"""Shows the same made-up scrapes to the alert rules, through `promtool`, and to the doctor."""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path

import yaml

from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.samples import Samples
from pykvd.doctor.verdict import judge
from pykvd.doctor.windows import windows_of
from pykvd.pb import rpc_pb2 as rpc

FILE = Path(__file__).parents[3] / "deploy/prometheus/pykvd-alerts.yaml"
(GROUP,) = yaml.safe_load(FILE.read_text())["groups"]
RULES = {rule["alert"]: rule for rule in GROUP["rules"]}

#: A target is a list of scrapes, one a minute. Each has values by series, or is None if it fails.
MINUTES = range(71)
#: The time of the last scrape. The clock of `promtool` starts at 0.
NOW = 60 * MINUTES[-1]


def parse(text):
    """The values by series of some lines in the format of /metrics."""
    pairs = (line.rsplit(" ", 1) for line in text.splitlines() if line)
    return {series: float(value) for series, value in pairs}


def target(gauges="", counted=""):
    """Scrapes with these values, and with counters that rise by `counted` every five minutes."""
    values = parse(gauges)
    rises = parse(counted)
    return [
        values | {name: values.get(name, 0) + rise * minute / 5 for name, rise in rises.items()}
        for minute in MINUTES
    ]


def findings(targets):
    """The doctor's warnings and critical findings after the last scrape, as (check, severity)."""
    members = [_member(number, scrapes) for number, scrapes in enumerate(targets, 1)]
    found = judge(Facts(members, NOW)).value()["findings"]
    pairs = {(each["check"], each["severity"]) for each in found}
    return {(check, severity) for check, severity in pairs if severity in ("warning", "critical")}


def _member(number, scrapes):
    listed = rpc.Member(ID=number, name=f"n{number}", clientURLs=["http://127.0.0.1:2379"])
    if scrapes[-1] is None:
        return MemberFacts(listed, error="connection refused")
    snapshots = [(60 * ago, _text(scrapes[-1 - ago] or {})) for ago in (0, 5, 15)]
    metrics = Samples(_text(scrapes[-1]))
    return MemberFacts(listed, metrics=metrics, windows=windows_of(snapshots), scraped=(NOW, NOW))


def _text(scrape):
    return "".join(f"{series} {value}\n" for series, value in scrape.items())


def alerts(jobs, folder):
    """The names of the alerts by job: those that fire at the end, and those that ever fired."""
    firing = 'ALERTS{alertstate="firing"}'
    queries = (firing, f"max_over_time({firing}[{NOW}s])")
    # promtool shows a query's result only if it is not the expected one, so expect none.
    tests = [{"expr": query, "eval_time": f"{NOW}s", "exp_samples": []} for query in queries]
    output = _promtool(jobs, folder, promql_expr_test=tests)
    at_the_end, ever = re.findall("got: (.*)", output)
    return _by_job(at_the_end), _by_job(ever)


def _by_job(result):
    found = defaultdict(set)
    for name, job in re.findall(r'alertname="(\w+)"[^}]* job="([^"]+)"', result):
        found[job].add(name)
    return found


def summaries(targets, names, folder):
    """The summaries of the alerts with these names that fire at the end."""
    tests = [{"alertname": name, "eval_time": f"{NOW}s", "exp_alerts": []} for name in names]
    output = _promtool({"pykvd": targets}, folder, alert_rule_test=tests)
    return re.findall('summary="([^"]*)"', output)


def _promtool(jobs, folder, **checks):
    series = [
        each
        for job, targets in jobs.items()
        for number, scrapes in enumerate(targets, 1)
        for each in _series(f'job="{job}",instance="n{number}"', scrapes)
    ]
    test = {"interval": "1m", "input_series": series, **checks}
    file = folder / "replay.json"
    file.write_text(json.dumps({"rule_files": [str(FILE)], "tests": [test]}))
    command = ["promtool", "test", "rules", file]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    assert "got:" in output, output
    return output


def _series(own_labels, scrapes):
    """Yield a target's series as Prometheus stores them: a failed scrape makes them stale."""
    stored = [{"up": 0} if scrape is None else scrape | {"up": 1} for scrape in scrapes]
    for series in set().union(*stored):
        name, _, labels = series.removesuffix("}").partition("{")
        values = " ".join(str(scrape.get(series, "stale")) for scrape in stored)
        yield {"series": f"{name}{{{own_labels},{labels}}}", "values": values}
