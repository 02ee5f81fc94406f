"""In an installation of `pykvd-client[pykvctl]` every command works, or says what to install."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from pykvctl.options.catalog import CATALOG
from pykvd.client import Client
from tests.harness import PYKVD, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.wait import wait_until
from tests.integration.packaging.command_table import (  # noqa: F401
    NEED_THE_SERVER,
    ON_A_TERMINAL,
    WORKING,
    WRITING,
    process,
    server,
)
from tests.integration.packaging.conftest import install_client

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811


@pytest.fixture(scope="module")
def program(client_wheel, tmp_path_factory) -> Path:
    """The `pykvctl` of an environment that has only the client's wheel and its requirements."""
    return install_client(client_wheel, tmp_path_factory.mktemp("client"), "pykvctl") / "pykvctl"


def test_the_client_installation_tests_cover_every_pykvctl_command():
    lines = [f"{line} " for line in (*WORKING, *ON_A_TERMINAL, *WRITING, *NEED_THE_SERVER)]
    assert [name for name in CATALOG if not any(x.startswith(f"{name} ") for x in lines)] == []


@pytest.mark.timeout(600)
def test_commands_work_in_a_client_only_installation(process, tmp_path):
    CertificateAuthority(tmp_path).issue("me")
    failed = {}
    for entry in WORKING:
        line, _, refusal = entry.partition(" ! ")
        typed = "\nget k\n" if line == "txn" else "password\n"
        done = subprocess.run(**process(line), input=typed, capture_output=True, check=False)
        if bool(done.returncode) != bool(refusal) or refusal not in done.stderr:
            failed[line] = done.stdout + done.stderr
    assert failed == {}


@pytest.mark.in_ci("--help-*", "top-*")
@pytest.mark.parametrize(("line", "expected"), ON_A_TERMINAL.items())
def test_terminal_commands_work_in_a_client_only_installation(process, line, expected):
    ours, theirs = os.openpty()
    shown = b""
    with subprocess.Popen(**process(line), stdin=theirs, stdout=theirs, stderr=theirs) as started:
        os.close(theirs)
        try:
            with contextlib.suppress(OSError):  # the command has ended
                while expected.encode() not in shown and (more := os.read(ours, 4096)):
                    shown += more
        finally:
            started.kill()
            os.close(ours)
    assert expected.encode() in shown
    assert b"Error" not in shown


def test_migrate_from_resumes_in_a_client_only_installation(process):
    arguments = process("migrate-from {url} --until-level")
    with running(PYKVD) as destination:
        arguments["env"]["ETCDCTL_ENDPOINTS"] = destination.url
        done = subprocess.run(**arguments, capture_output=True, check=False)
    assert done.stdout.endswith("level at revision 2\n"), done.stderr


@pytest.mark.parametrize("line", WRITING)
def test_long_running_commands_write_keys_in_a_client_only_installation(process, server, line):
    with Client(server.endpoint) as client, subprocess.Popen(**process(line)) as started:
        try:
            wait_until(lambda: client.range("/written/", prefix=True).count, "a key")
        finally:
            started.kill()


def test_commands_that_need_the_server_package_say_what_to_install(process, tmp_path):
    subprocess.run(**process("snapshot save s.db"), capture_output=True, check=True)
    for line in NEED_THE_SERVER:
        done = subprocess.run(**process(line), input="", capture_output=True, check=False)
        assert done.returncode == 1, line
        assert "`pip install .` in a checkout" in done.stderr.splitlines()[-1], line
        assert os.listdir(tmp_path) == ["s.db"], line
