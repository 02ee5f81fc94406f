"""An export that gets a signal, finds no keys, or writes to a file that the shell has opened."""

import errno
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, Forked, frozen, running, wait_until
from tests.harness.releases import LAST, released
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty

FAILED = b"\n@ incomplete: pykvctl export has failed\n"
BEGIN = b"# begin of pykvctl export\n"
GOOD = BEGIN + b'/app/color: "blue"\n# end of pykvctl export\n'
PYKVCTL = (sys.executable, "-m", "pykvctl")


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as started, Client(started.endpoint) as client:
        client.put("/app/color", "blue")
        client.put("/leased/lock", "1", lease=client.lease(3600))
        # Far more than a pipe holds. An export has 1024 bytes for each key, so that a cut at the
        # end of a block falls between two keys.
        client.put_many({f"/big/{number:04}": "v" * 1010 for number in range(400)})
        client.put("/big/0000", "v" * (1010 - len(BEGIN)))
        yield started


@pytest.fixture
def cli(server):
    return lambda *words, stdin=b"": run_cli(list(map(str, words)), environment(server), stdin)


@pytest.fixture
def good(tmp_path):
    file = tmp_path / "app.yaml"
    file.write_bytes(GOOD)
    return file


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def paused_export(server, *words):
    """An export that has begun, and cannot end until its output is read."""
    arguments = ["export", "/big/", *words]
    export = Forked("pykvctl", arguments, stdout=subprocess.PIPE, env=environment(server))
    export.stdout.peek(1)
    return export


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"])
def test_a_signal_ends_a_blocked_export_and_marks_its_output_as_failed(server, name):
    number = signal.Signals[name]
    export = paused_export(server)
    resource.prlimit(export.pid, resource.RLIMIT_CORE, (0, 0))
    export.send_signal(number)
    assert export.wait(60) == -number
    assert export.communicate()[0].endswith(FAILED)


def test_an_interrupted_export_to_dev_stdout_marks_its_output_as_failed(server):
    export = paused_export(server, "/dev/stdout")
    export.terminate()
    assert export.communicate(60)[0].endswith(FAILED)
    assert export.returncode == 130


def test_an_export_under_nohup_survives_a_hangup(server, cli):
    words = ["nohup", *PYKVCTL, "export", "/big/"]
    with subprocess.Popen(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=environment(server)
    ) as export:
        export.stdout.peek(1)
        export.send_signal(signal.SIGHUP)
        assert export.stdout.read() == cli("export", "/big/")[0]
    assert export.returncode == 0


@pytest.mark.parametrize("form", ["yaml", "json", "jsonl"])
def test_import_refuses_the_partial_output_of_a_killed_export(server, cli, form):
    export = paused_export(server, "--format", form)
    export.kill()
    export.wait(60)
    stream = export.communicate()[0]
    assert b"/big/0001" in stream
    assert cli("import", "-", "/big/", "--prune", "--dry-run", stdin=stream)[2] == 3


def test_import_refuses_redirected_export_output_truncated_by_a_full_disk(server, cli, good):
    with good.open("wb") as file:
        done = subprocess.run(
            [*PYKVCTL, "export", "/big/"],
            stdout=file,
            stderr=subprocess.PIPE,
            env=environment(server) | {"PYTHONDONTWRITEBYTECODE": "1"},
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (16384, 16384)),
            check=False,
        )
    assert (done.returncode, b"file too large" in done.stderr.lower()) == (1, True)
    assert b"/big/0010" in good.read_bytes()
    assert cli("import", good, "/big/", "--prune", "--dry-run")[2] == 3


def test_sighup_during_an_export_leaves_the_existing_output_file_unchanged(server, good):
    with frozen(server.pid):
        words = ["export", "/big/", str(good), "--command-timeout=1m"]
        export = Forked("pykvctl", words, env=environment(server))
        wait_until(lambda: len(contents(good.parent)) == 2, "the temporary file")
        export.send_signal(signal.SIGHUP)
        assert export.wait(60) == -signal.SIGHUP
    assert contents(good.parent) == {"app.yaml": GOOD}


#: pykvctl, which gets the signal of its first argument as soon as it has created a temporary file.
SIGNALLED_AT_CREATION = """
import os, runpy, signal, sys

def create(path, *arguments, real=os.open, number=signal.Signals[sys.argv.pop(1)], **options):
    descriptor = real(path, *arguments, **options)
    if str(path).endswith(".part"):
        signal.raise_signal(number)
    return descriptor

os.open = create
runpy.run_module("pykvctl", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("line", "status"), [("SIGHUP export /app/", -signal.SIGHUP), ("SIGTERM snapshot save", 130)]
)
def test_a_signal_at_the_creation_of_the_temporary_file_leaves_only_the_existing_file(
    server, good, line, status
):
    words = [sys.executable, "-c", SIGNALLED_AT_CREATION, *line.split(), good]
    done = subprocess.run(words, env=environment(server), capture_output=True, check=False)
    assert contents(good.parent) == {"app.yaml": GOOD}
    assert done.returncode == status


def test_an_export_failing_before_its_first_key_writes_a_failure_line_to_its_fifo(cli, tmp_path):
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        assert cli("export", "/app/", fifo, "--rev=99999")[2] == 1
        assert reader.read() == FAILED


@pytest.mark.parametrize(
    ("redirection", "before", "after"),
    [
        (">new", GOOD, b""),
        ("/dev/stdout >new", GOOD, b""),
        ("/dev/fd/3 3>>new", b"", b""),
        # The file is to hold several exports, and must not pass for whole without this one.
        (">>new", GOOD, GOOD + FAILED),
    ],
)
def test_an_export_failing_before_its_first_key_leaves_an_empty_file_empty(
    server, tmp_path, redirection, before, after
):
    (tmp_path / "new").write_bytes(before)
    words = ["sh", "-c", f'"$@" export /app/ --rev=99999 {redirection}', "sh", *PYKVCTL]
    done = subprocess.run(words, cwd=tmp_path, env=environment(server), check=False)
    assert (done.returncode, contents(tmp_path)) == (1, {"new": after})


def test_this_and_the_previous_release_import_each_others_exports_but_no_failed_one(
    server, cli, tmp_path
):
    released(LAST, tmp_path)

    def old(*words, stdin=b""):
        options = {"cwd": tmp_path, "env": environment(server), "capture_output": True}
        return subprocess.run([*PYKVCTL, *words], input=stdin, check=False, **options)

    for form in ("yaml", "json", "jsonl"):
        whole = cli("export", "/big/", "--format", form)[0]
        theirs = old("export", "/big/", "--format", form).stdout
        assert theirs == whole
        words = ("import", "-", "/big/", "--prune", "--dry-run")
        assert old(*words, stdin=whole).stdout.startswith(b"0 added, 0 changed, 0 deleted")
        assert cli(*words, stdin=theirs)[0].startswith(b"0 added, 0 changed, 0 deleted")
        part = b"".join(whole.splitlines(keepends=True)[:100]) + FAILED
        assert old(*words, stdin=part).returncode == 3


@pytest.mark.parametrize(
    "redirection", ["/dev/stdout >>log", "/dev/stderr 2>>log", "/dev/fd/3 3>>log"]
)
def test_export_to_a_descriptor_opened_for_append_keeps_the_files_earlier_content(
    server, tmp_path, redirection
):
    (tmp_path / "log").write_bytes(b"earlier\n")
    script = f'"$@" export /app/ {redirection}'
    words = ["sh", "-c", script, "sh", *PYKVCTL]
    subprocess.run(words, cwd=tmp_path, env=environment(server), check=True)
    assert contents(tmp_path) == {"log": b"earlier\n" + GOOD}


@pytest.mark.parametrize("prefix", ["/ap/", "/leased/"])
def test_exporting_zero_keys_over_a_file_keeps_an_importable_backup_and_prints_its_path(
    cli, good, prefix
):
    good.chmod(0o640)
    out, err, status = cli("export", prefix, good)
    assert (status, out.startswith(b"Exported 0 keys")) == (0, True)
    kept = Path(err.decode().partition(" is kept in ")[2].strip())
    assert kept.stat().st_mode == good.stat().st_mode == 0o100640
    assert cli("import", kept)[0] == b"0 added, 0 changed, 0 deleted, 1 unchanged\n"


def test_repeated_empty_exports_neither_overwrite_nor_duplicate_backup_files(cli, good):
    for text in (GOOD, b"a: 1\n", GOOD, b"a: 1\n"):
        good.write_bytes(text)
        assert cli("export", "/ap/", good)[2] == 0
    assert contents(good.parent) == {
        "app.yaml": b"{}\n",
        "app.yaml.before-empty": GOOD,
        "app.yaml.before-empty.2": b"a: 1\n",
    }


def test_an_empty_export_backs_up_the_old_file_also_without_hard_links(cli, good, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", refuse)
    assert cli("export", "/ap/", good)[2] == 0
    assert contents(good.parent) == {"app.yaml": b"{}\n", "app.yaml.before-empty": GOOD}


def test_an_empty_export_to_a_new_file_creates_no_backup_file(cli, tmp_path):
    assert cli("export", "/ap/", tmp_path / "new.yaml")[2] == 0
    assert contents(tmp_path) == {"new.yaml": b"{}\n"}


def test_an_empty_export_on_a_terminal_asks_nothing_and_keeps_the_old_file(server, good):
    shown = on_pty(["export", "/ap/", str(good)], environment(server))
    assert b"is kept in" in shown
    assert contents(good.parent) == {"app.yaml": b"{}\n", "app.yaml.before-empty": GOOD}


def test_an_export_to_a_name_that_ends_in_a_slash_creates_no_file(cli, tmp_path):
    _, error, status = cli("export", "app.yaml", f"{tmp_path}/app/")
    assert (status, error.decode()) == (1, f"Error: {tmp_path}/app/: is a directory\n")
    assert contents(tmp_path) == {}
