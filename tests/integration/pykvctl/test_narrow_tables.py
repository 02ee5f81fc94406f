"""At 80 columns, no table cuts or breaks what a user must copy."""

import re
import shlex

import pytest

import pykvd
import pykvd.backup
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty

NAME = "pykvd-0.pykvd-headless.storage.svc.cluster.local"
FOLDER = "registry.apiextensions.k8s.io.customresourcedefinitions/"
KEY = FOLDER + "0123456789" * 9
ID, TIME = r"\b[0-9a-f]{15,16}\b", r"\d{4}-\d\d-\d\dT[\d:.]+Z"
#: Each command, and what is copied from its output.
TABLES = {
    "backup list PLACE": rf"{TIME}|\d+-\d+(?=\t)|\([0-9a-f]{{8}}\)",
    "member list -w table": rf"{ID}|{NAME}",
    "endpoint status -w table": rf"{ID}|127\S+",
    "endpoint health -w table": r"127\.0\S+",
    "endpoint hashkv -w table": r"127\.0\S+|\d{6,}",
    "snapshot status FILE -w table": r"\b[0-9a-f]{5,}\b",
    "top --count=1": NAME,
    "top --by=prefix --depth=1 --count=1 --interval=10ms": rf"{FOLDER}|{NAME}",
    "slow -w table": NAME,
    "doctor": "`pykvctl backup retire.*`",
    "tree": r"\d{90}",
    f"history {KEY}": r"\b\d{13}\b",
    f"history {FOLDER} --prefix": r"\b\d{13}\b",
    "diff 2 0": KEY,
}


@pytest.fixture(scope="module")
def restored(tmp_path_factory):
    """A server with long names and revisions, and the paths that the commands need."""
    home = tmp_path_factory.mktemp("narrow")
    place, file = home / "archive", home / "saved.db"
    with pykvd.serve(pykvd.Config(backup_to=str(place)), data_dir=home / "old", port=0) as old:
        old.client().put("key", "value")
    pykvd.backup.restore(place, pykvd.backup.Target(data_dir=home / "new"))
    flags = [f"--backup-to={place}", f"--data-dir={home / 'new'}", f"--name={NAME}"]
    flags += ["--warning-unary-request-duration=1ns"]
    with running(PYKVD, flags) as server, pykvd.Client(server.endpoint) as client:
        environ = environment(server)
        client.put(KEY, "value")
        client.maintenance.save_snapshot(file)
        wait_until(lambda: b"backup retire" in run_cli(["doctor"], environ)[0], "a first check")
        with client.watch(KEY):
            yield environ, {"PLACE": str(place), "FILE": str(file)}


@pytest.mark.parametrize("line", TABLES, ids=lambda line: line[:20])
def test_values_that_users_copy_from_tables_are_not_cut_at_80_columns(restored, line):
    environ, paths = restored
    words = [paths.get(each, each) for each in shlex.split(line)]

    def piped():
        return set(re.findall(TABLES[line], run_cli(words, environ)[0].decode()))

    before = piped()
    shown = on_pty(words, environ | {"TERM": "xterm", "COLUMNS": "80"}, status=None).decode()
    wanted = before & piped()  # the archive may have grown
    assert wanted
    assert [each for each in wanted if each not in shown] == []
    assert "…" not in shown
