"""`pykvctl queue metrics`, and the alert rules for its figures."""

import re
import shutil
import socket
import struct
import subprocess
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.services import site_at

RULES = Path(__file__).parents[3] / "deploy/prometheus/pykvd-job-alerts.yaml"


def parsed(text):
    samples = [s for family in text_string_to_metric_families(text) for s in family.samples]
    found = {(each.name, *each.labels.values()): each.value for each in samples}
    assert len(found) == len(samples)
    return found


def printed(site, *prefixes):
    out, err, status = run_cli([f"--url={site.url}", "queue", "metrics", *prefixes], {})
    assert (status, err) == (0, b"")
    return out.decode()


def run_once(db, name, function):
    stop = threading.Event()
    db.schedule(name, 1, lambda *_: (stop.set(), function()), attempts=1, stop=stop)


def fill(db):
    """A queue with jobs in each state but claimed, a failed schedule, and a sound one."""
    queue = db.queue("jobs/mail")
    queue.put("fails")
    with pytest.raises(KeyError), queue.claim(attempts=1):
        raise KeyError
    queue.put_many(["a", "b"])
    queue.put("later", delay=600)
    run_once(db, "jobs/broken", lambda: 1 / 0)
    run_once(db, "jobs/sound", str)


def test_it_prints_each_queue_and_schedule_under_the_prefixes_once(site):
    fill(site.db)
    site.db.queue('jobs/a "b"\\').put("a")
    site.db.queue("other/mail").put("a")
    with site.db.queue("jobs/mail").claim():
        found = parsed(printed(site, "jobs/", "jobs/m"))
    mail, odd, broken, sound = (
        f"{site.namespace}jobs/{name}" for name in ("mail", 'a "b"\\', "broken", "sound")
    )
    assert {name for _, name, *_ in found} == {mail, odd, broken, sound}
    for state in ("waiting", "claimed", "delayed", "failed"):
        assert found["pykvd_queue_jobs", mail, state] == 1
    assert found["pykvd_queue_workers", odd] == 0
    assert found["pykvd_queue_oldest_ready_seconds", mail] < 600
    assert [found["pykvd_schedule_last_run_failed", each] for each in (broken, sound)] == [1, 0]
    assert found["pykvd_schedule_running", sound] == 0
    assert abs(found["pykvd_schedule_next_run_timestamp_seconds", sound] - time.time()) < 600


@pytest.mark.parametrize("words", [[], ["q/", "--listen="], ["q/", "--listen=:9379"]])
def test_it_needs_a_prefix_and_a_host_to_listen_on(words):
    assert run_cli(["queue", "metrics", "--endpoints=127.0.0.1:1", *words], {})[2] == 128


def test_a_denied_prefix_prints_no_part_of_the_figures(guarded):
    flags = f"--endpoints={guarded.endpoint}", "--user=ann:secret", "--dial-timeout=60s"
    out, err, status = run_cli(["queue", "metrics", "routes/", "other/", *flags], {})
    assert (out, status, b"permission denied" in err) == (b"", 1, True)


def fetch(port, path="/metrics"):
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def test_each_scrape_reads_anew_and_fails_in_an_outage(tmp_path):
    with running(PYKVD) as server, site_at(tmp_path, server.endpoint) as site:
        words = "queue", "metrics", "q/", "--command-timeout=3s"
        exporter = site.start(*words, "--listen=127.0.0.1:0")
        port = int(re.search(r":(\d+)/metrics", site.wait_for("log")[0])[1])
        assert parsed(fetch(port)[1]) == {}
        assert fetch(port, "/")[0] == 404
        with socket.create_connection(("127.0.0.1", port)) as impatient:
            impatient.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            impatient.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        assert site.start(*words, f"--listen=127.0.0.1:{port}").wait(60) == 1
        site.wait_for_log("address already in use")
        site.db.queue("q/a").put("job")
        waiting = "pykvd_queue_jobs", f"{site.namespace}q/a", "waiting"
        assert parsed(fetch(port)[1])[waiting] == 1
        server.kill()
        status, body = fetch(port)
        assert (status, "pykvd_" in body, "127.0.0.1" in body) == (503, False, False)
        server.start()
        wait_until(lambda: fetch(port)[0] == 200, "a scrape after the outage")
        exporter.terminate()
        assert exporter.wait(60) == 0


#: For each alert: its series, values that are harmless, and values that are not, once a minute.
STORIES = {
    "PykvdJobMetricsMissing": ('up{job="job-queues"}', "1x17 0x2", "0x20"),
    "PykvdJobsWait": ('pykvd_queue_oldest_ready_seconds{queue="q"}', "590x17 900x2", "0+60x20"),
    "PykvdJobsFailed": ('pykvd_queue_jobs{queue="q",state="failed"}', "1x17 0x2", "0x17 1x2"),
    "PykvdScheduleOverdue": (
        'pykvd_schedule_next_run_timestamp_seconds{schedule="s"}',
        "0+50x20",
        "600x20",
    ),
    "PykvdScheduleFailed": ('pykvd_schedule_last_run_failed{schedule="s"}', "0x20", "0x17 1x2"),
}


def test_the_rules_name_only_metrics_that_the_command_prints(site):
    fill(site.db)
    names = {name for name, *_ in parsed(printed(site, "jobs/"))}
    assert set(re.findall(r"\bpykvd_\w+", RULES.read_text())) <= names


@pytest.mark.skipif(not shutil.which("promtool"), reason="no promtool on the PATH")
def test_each_rule_fires_for_its_trouble_and_not_for_a_harmless_twin(tmp_path):
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    assert [rule["alert"] for rule in group["rules"]] == list(STORIES)

    def story(alert, series, values, firing):
        query = f'count by (alertname) (ALERTS{{alertstate="firing",alertname="{alert}"}})'
        samples = [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if firing else []
        return {
            "interval": "1m",
            "input_series": [{"series": series, "values": values}],
            "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": samples}],
        }

    tests = [
        story(alert, series, values, values is harmful)
        for alert, (series, harmless, harmful) in STORIES.items()
        for values in (harmless, harmful)
    ]
    file = tmp_path / "tests.yaml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": tests}))
    for words in (["check", "rules", RULES], ["test", "rules", file]):
        done = subprocess.run(["promtool", *words], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
