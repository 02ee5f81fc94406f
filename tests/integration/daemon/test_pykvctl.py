"""pykvctl with a directory as its endpoint."""

import base64
import json
import subprocess
from urllib.request import urlopen

import pytest

import pykvd
from pykvd.common.version import VERSION
from tests.integration.daemon.processes import BIN, kill, output, pykvctl, running
from tests.integration.doctor.visits import STATUSES, troubles


@pytest.fixture
def stopped(path):
    path = path / ("long" * 30)
    with pykvd.open(path) as db:
        db.put("k", "v")
    db.wait_stopped()
    return path


def ctl(path, *words):
    return BIN / "pykvctl", "--endpoints", path, "--command-timeout=60s", *words


def test_pykvctl_starts_a_stopped_directorys_daemon_and_saves_a_restorable_snapshot(stopped, path):
    assert output(*ctl(stopped.name, "get", "k"), cwd=path) == "k\nv\n"
    done = subprocess.run(ctl(stopped, "doctor", "-w", "json"), capture_output=True, check=False)
    verdict = json.loads(done.stdout)
    assert (troubles(verdict), done.returncode) == ([], STATUSES[verdict["status"]])
    assert ("quota", "ok") in [(each["check"], each["severity"]) for each in verdict["findings"]]
    output(*ctl(stopped, "snapshot", "save", path / "saved.db"))
    output(BIN / "pykvctl", "snapshot", "restore", "saved.db", "--data-dir=restored", cwd=path)
    assert output(*ctl(path / "restored", "get", "k")) == "k\nv\n"
    with pykvd.open(path / "restored") as db:
        assert db.get_text("k") == "v"


def test_pykvctl_watch_restarts_a_killed_daemon_and_keeps_printing_events(stopped):
    with running(*ctl(stopped, "watch", "k", "--rev=1")) as watch:
        assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "k\n", "v\n"]
        kill(stopped)
        with pykvd.Client(f"unix://{stopped}/daemon/socket", wait_for_server=True) as client:
            client.delete("k", timeout=60)
        assert watch.stdout.readline() == "DELETE\n"


def test_pykvctl_ui_serves_the_keys_of_a_stopped_directory(stopped):
    with running(*ctl(stopped, "ui", "--no-browser")) as ui:
        base = ui.stdout.readline().strip().rpartition("/ui")[0]
        with urlopen(f"{base}/v3/kv/range", b'{"key": "aw=="}', timeout=60) as answer:
            assert base64.b64decode(json.load(answer)["kvs"][0]["value"]) == b"v"


def test_pykvctl_starts_no_daemon_on_the_directory_of_an_ordinary_member(path):
    with pykvd.serve(data_dir=path, port=None):
        pass
    assert "no directory of pykvd.open" in pykvctl("--endpoints", path, "get", "k").stdout


def test_pykvctl_refuses_a_path_that_is_no_daemon_directory_or_belongs_to_another_release(
    stopped, path
):
    settings = stopped / "daemon" / "settings.json"
    settings.write_text(settings.read_text().replace(f'"{VERSION}"', '"0.0.1"'))
    other_release = f"has pykvd 0.0.1, and this is {VERSION}: start the application first"
    for directory, text in ((path, "no directory of pykvd.open"), (stopped, other_release)):
        done = subprocess.run(
            ctl(directory, "get", "k"), capture_output=True, text=True, check=False
        )
        assert (done.returncode, text in done.stderr) == (2, True), done.stderr
    assert list(path.iterdir()) == [stopped]


def test_pykvctl_reaches_a_directory_although_the_tls_variables_of_a_cluster_are_set(stopped, path):
    output(BIN / "pykvctl", "init", "127.0.0.1", cwd=path)
    with_variables = (
        "sh",
        "-c",
        '. pykvd-cluster/admin/env; unset ETCDCTL_ENDPOINTS; exec "$@"',
        "sh",
    )
    for words, expected in [
        (("export", ""), '"k": "v"'),
        (("endpoint", "status", "--cluster"), "daemon/socket"),
        (("snapshot", "save", "saved.db"), "saved.db"),
    ]:
        assert expected in output(*with_variables, *ctl(stopped, *words), cwd=path)
    with running(*with_variables, *ctl(stopped, "ui", "--no-browser"), cwd=path) as ui:
        base = ui.stdout.readline().strip().rpartition("/ui")[0]
        with urlopen(f"{base}/v3/kv/range", b'{"key": "aw=="}', timeout=60) as answer:
            assert json.load(answer)["kvs"]
