"""Both distributions as Windows' pip installed them: each command works, or says what it needs."""

import ctypes
import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from pykvd.client import Client
from pykvd.common.files import durable
from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.packaging import command_table as tables
from tests.integration.packaging.command_table import process, server  # noqa: F401

WHOLE = Path(sys.executable).parent
CLIENT = WHOLE.parents[1] / "client/Scripts"
#: Of `tables.WORKING`, the commands that keep a cluster's folder.
NEED_A_FOLDER = ("init ", "hosts ")
#: Of `tables.NEED_THE_SERVER`, those that need the whole distribution, but no server's files.
NEED_PYKVD = ("get ",)
#: Line ends, Windows' end of file, and no UTF-8.
BYTES = b"a\r\nb\nc\rd\x1ae\xff\xfe\x00f\r\n"


@pytest.fixture
def program():
    return CLIENT / "pykvctl.exe"


@pytest.fixture
def command(process):  # noqa: F811
    """Like `process`, for bytes, and with the variables that Windows' programs need."""

    def arguments(line):
        given = process(line)
        return {"args": given["args"], "cwd": given["cwd"], "env": os.environ | given["env"]}

    return arguments


@pytest.fixture
def client(server):  # noqa: F811
    with Client(server.endpoint) as client:
        yield client


def run(arguments, typed=b""):
    return subprocess.run(**arguments, input=typed, capture_output=True, check=False, timeout=180)


def output(arguments, typed=b""):
    done = run(arguments, typed)
    assert done.returncode == 0, done.stderr
    return done.stdout


def is_refusal(text):
    return "\n" not in text.strip() and all(x in text for x in ("Linux or macOS", "WSL", "image"))


@pytest.mark.timeout(2400)  # on a busy machine each start takes Wine 15 s
def test_each_client_command_succeeds_or_fails_as_expected_on_windows(command, tmp_path):
    CertificateAuthority(tmp_path).issue("me")
    failed = {}
    for entry in tables.WORKING:
        line, _, refusal = entry.partition(" ! ")
        if not line.startswith(NEED_A_FOLDER):
            done = run(command(line), b"\r\nget k\r\n" if line == "txn" else b"password\r\n")
            error = done.stderr.decode()
            if bool(done.returncode) != bool(refusal) or refusal not in error:
                failed[line] = error
    assert failed == {}


@pytest.mark.parametrize(("line", "expected"), tables.ON_A_TERMINAL.items())
def test_long_running_commands_print_their_output_without_errors(command, line, expected):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(**command(line), **pipes) as started:
        shown = b""
        while expected.encode() not in shown and (more := started.stdout.readline()):
            shown += more
        started.kill()
    assert expected.encode() in shown
    assert b"Error" not in shown


@pytest.mark.parametrize("line", tables.WRITING)
def test_long_running_commands_write_their_keys(command, client, line):
    with subprocess.Popen(**command(line), stdin=subprocess.DEVNULL) as started:
        try:
            wait_until(lambda: client.range("/written/", prefix=True).count, "a key")
        finally:
            started.kill()


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "program", [CLIENT / "pykvctl.exe", WHOLE / "pykvctl.exe"], ids=["client", "whole"]
)
def test_commands_unsupported_on_windows_say_what_they_need(command, tmp_path):
    output(command("snapshot save s.db"))
    lines = [x.partition(" ! ")[0] for x in tables.WORKING if x.startswith(NEED_A_FOLDER)]
    lines += [x for x in tables.NEED_THE_SERVER if not x.startswith(NEED_PYKVD)]
    failed = {}
    for line in lines:
        done = run(command(line))
        if done.returncode != 1 or not is_refusal(done.stderr.decode()):
            failed[line] = done.stderr.decode()
    assert failed == {}
    assert os.listdir(tmp_path) == ["s.db"]


def test_binary_and_non_ascii_values_pass_through_put_and_get_unchanged(command, client):
    output(command("put in"), BYTES)
    assert client.get("in").value == BYTES
    assert output(command("get in --print-value-only")) == BYTES + b"\n"
    output(command("put schlüssel 値"))
    assert output(command("get schlüssel")) == "schlüssel\n値\n".encode()


def test_an_export_overwrites_its_file_and_imports_back_unchanged(command, client, tmp_path):
    values = {b"bytes": BYTES, b"text": "a\r\nb\n値\x1a".encode()}
    for name, value in values.items():
        client.put(b"/a/" + name, value)
    for file in ("a.json", "a.yaml"):
        (tmp_path / file).write_text("old")
        output(command(f"export /a/ {file}"))
        client.delete("/a/", prefix=True)
        output(command(f"import {file} /a/"))
        assert {x: client.get(b"/a/" + x).value for x in values} == values
    assert sorted(os.listdir(tmp_path)) == ["a.json", "a.yaml"]


def test_a_snapshot_saved_to_a_file_or_stdout_has_a_valid_digest(command, client, tmp_path):
    client.put("bytes", BYTES)
    (tmp_path / "s.db").write_text("old")
    output(command("snapshot save s.db"))
    for data in ((tmp_path / "s.db").read_bytes(), output(command("snapshot save -"))):
        assert BYTES in data
        assert sha256(data[:-32]).digest() == data[-32:]
    assert os.listdir(tmp_path) == ["s.db"]


def test_the_tests_run_with_microsofts_c_runtime_rather_than_wines(tmp_path):
    """Unlike Wine's, it removes a final Ctrl-Z from a file that is opened as text."""
    (tmp_path / "file").write_bytes(b"a\x1a")
    os.close(os.open(tmp_path / "file", os.O_RDWR))
    assert (tmp_path / "file").read_bytes() == b"a"


def test_a_written_file_keeps_a_trailing_ctrl_z_byte(tmp_path):
    durable.write_file(tmp_path / "file", BYTES + b"\x1a")
    assert (tmp_path / "file").read_bytes() == BYTES + b"\x1a"


@pytest.mark.parametrize("status", [256, 3010, 0xC0000005])
def test_lock_exits_with_the_full_32_bit_status_of_its_command(command, status):
    signed = ctypes.c_int32(status).value
    done = run(command(f"lock l -- {{python}} -c 'import os; os._exit({signed})'"))
    assert done.returncode == status
    assert done.stderr.startswith(b"Error: exit status ")


@pytest.mark.parametrize("name", ["deploy", "deploy.cmd", "tools/deploy"])
def test_the_lock_command_finds_and_runs_a_cmd_batch_file_on_the_path(command, tmp_path, name):
    (tools := tmp_path / "tools").mkdir()
    (tools / "deploy").write_text("#!/bin/sh")  # as beside npm.cmd
    (tools / "deploy.cmd").write_text("@echo deployed %1")
    arguments = command(f"lock l {name} now")
    arguments["env"]["PATH"] = f"{tools};{os.environ['PATH']}"
    assert output(arguments).strip() == b"deployed now"


def test_a_non_ascii_password_piped_to_stdin_works_for_user_add_and_login(command, server):  # noqa: F811
    output(command("user add root"), "pässword\r\npässword\r\n".encode())
    output(command("auth enable"))
    with Client(server.endpoint, user="root", password="pässword") as root:
        root.put("k", "secret")
    assert output(command("get k --user root"), "pässword\r\n".encode()).endswith(b"secret\n")


def test_closing_the_stdout_pipe_ends_a_command_with_141_and_no_error_output(command, client):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(**command("watch k --rev=1"), **pipes) as started:
        assert started.stdout.readline() == b"PUT\n"
        started.stdout.close()
        client.put("k", "unread")
        assert (started.stderr.read(), started.wait()) == (b"", 141)


def test_the_lock_command_ends_its_child_and_fails_when_the_lock_key_is_deleted(command, client):
    line = "lock l -- {python} -c 'print(flush=True); import time; time.sleep(600)'"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(**command(line), **pipes) as started:
        started.stdout.readline()
        client.delete("l/", prefix=True)
        _, error = started.communicate(timeout=60)
    assert started.returncode
    assert error.startswith(b"Error: ")


def test_an_endpoint_without_a_listener_fails_with_connection_refused(command):
    done = run(
        command("get k --dial-timeout=5s")
        | {"env": os.environ | {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"}}
    )
    assert done.returncode
    assert b"connection refused" in done.stderr.lower()


@pytest.mark.parametrize("line", ["", "discovery", "gateway start", "grpc-proxy start"])
def test_the_server_refuses_to_run_on_windows_and_says_what_it_needs(line, tmp_path):
    done = run({"args": [WHOLE / "pykvd.exe", *line.split()], "cwd": tmp_path})
    assert done.returncode == 1
    assert is_refusal(done.stderr.decode()), done.stderr
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("scripts", [CLIENT, WHOLE], ids=["client", "whole"])
@pytest.mark.parametrize(
    "code",
    [
        "pykvd.open('db')",
        "pykvd.open_async('db')",
        "pykvd.serve()",
        "pykvd.serve_cluster()",
        "from pykvd import Server",
    ],
)
def test_embedding_a_server_is_refused_on_windows_with_advice(scripts, code, tmp_path):
    done = run({"args": [scripts / "python.exe", "-c", f"import pykvd; {code}"], "cwd": tmp_path})
    assert is_refusal(done.stderr.decode().splitlines()[-1]), done.stderr


@pytest.mark.parametrize("module", ["pykvd.backup", "pykvd.embed"])
def test_importing_server_modules_on_windows_fails_with_advice(module):
    with pytest.raises(ImportError) as refused:
        __import__(module)
    assert is_refusal(str(refused.value))


@pytest.mark.parametrize("fixture", ["tmp_path", "pykvd_server", "pykvd_cluster", "etcd_client"])
def test_on_windows_the_pytest_plugin_fails_only_tests_that_use_its_fixtures(fixture, tmp_path):
    (tmp_path / "test_it.py").write_text(f"def test_a(): pass\ndef test_b({fixture}): pass\n")
    done = run({"args": [sys.executable, "-m", "pytest"], "cwd": tmp_path})
    shown = (done.stdout + done.stderr).decode()
    assert "pykvd-" in shown  # among the plugins
    if fixture == "tmp_path":
        assert "2 passed" in shown
    else:
        assert "1 passed, 1 error" in shown
        assert any(map(is_refusal, shown.splitlines())), shown
