"""Two writers of one name never mix their files, and a killed one leaves nothing for good."""

import os
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from pykvd.common.files import durable
from pykvd.net.tls.self_signed import self_signed
from pykvd.store.archive.stores import DirectoryStore
from tests.integration.pykvctl.runner import run_cli
from tests.unit.durability.commands import endpoint, inputs, run  # noqa: F401 - fixtures

#: Each command, and one that fails unless its output is whole.
FILES = {
    "snapshot save OUT": "snapshot verify OUT",
    "snapshot save OUT --format etcd": "snapshot verify OUT",
    "snapshot convert IN/pykvd OUT": "snapshot verify OUT",
    "snapshot salvage IN/pykvd OUT": "snapshot verify OUT",
    "export key OUT": "import OUT key --prune --any-prefix --dry-run",
}
DIRECTORIES = {
    "snapshot restore IN/pykvd --data-dir OUT": "verify --data-dir OUT",
    "snapshot restore IN/pykvd --data-dir OUT --wal-dir log": "verify --data-dir OUT --wal-dir log",
    "backup restore IN/archive --latest --data-dir OUT": "verify --data-dir OUT",
    "init --dir OUT one.example": "init --dir OUT --user-cert shop",
}
WRITERS = FILES | DIRECTORIES
KILLED = """
import os, sys, pykvctl.cli
os.fsync = os.fdatasync = lambda _: (
    os._exit(9) if any(name.endswith(".part") for _, a, b in os.walk(".") for name in a + b) else 0
)
pykvctl.cli.main()
"""


@pytest.fixture
def words(endpoint, inputs, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    return lambda line, out="out": [
        f"--endpoints={endpoint}",
        *(word.replace("IN", str(inputs)).replace("OUT", out) for word in line.split()),
    ]


@pytest.fixture
def meanwhile(monkeypatch):
    """Call something just before the first data are synced; the list gets its result."""

    def plan(action):
        def sync(path):
            if os.path.isfile(path) or "member" in str(path):
                monkeypatch.setattr(durable, "sync", real)
                results.append(action())
            real(path)

        results, real = [], durable.sync
        monkeypatch.setattr(durable, "sync", sync)
        return results

    return plan


def leftovers():
    return list(Path().rglob("*.part"))


@pytest.mark.parametrize("command", WRITERS)
def test_two_concurrent_commands_with_one_output_path_leave_a_valid_result(
    words, meanwhile, command
):
    """Both have the same process ID, as on two hosts."""
    second = meanwhile(lambda: run(*words(command)))
    _, error, status = run_cli(words(command), {})
    assert second
    assert (status == 0) == (command in FILES), error
    run(*words(WRITERS[command]))
    assert leftovers() == []


@pytest.mark.parametrize(
    "write",
    [durable.write_file, lambda path, data: DirectoryStore(Path()).write(str(path), [data])],
    ids=["small files", "archives"],
)
def test_two_overlapping_atomic_writes_to_one_path_never_mix_their_contents(
    tmp_path, monkeypatch, meanwhile, write
):
    monkeypatch.chdir(tmp_path)
    (file := Path("folder/file")).parent.mkdir()
    second = meanwhile(lambda: (write(file, b"second"), file.read_bytes())[1])
    write(file, b"first")
    assert (second, file.read_bytes()) == ([b"second"], b"first")


def test_a_certificate_generated_by_two_processes_at_once_matches_its_key(tmp_path, monkeypatch):
    def write_file(path, *more, real=durable.write_file):
        real(path, *more)
        if not second:
            second.append(None)
            wait([pool.submit(self_signed, tmp_path, ["localhost"], 1)], 0.3)

    second = []
    monkeypatch.setattr(durable, "write_file", write_file)
    with ThreadPoolExecutor(1) as pool:
        pair = self_signed(tmp_path, ["localhost"], 1)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(pair.certificate, pair.key)


@pytest.mark.parametrize("job", ["--renew", "--rotate-ca", "--drop-old-ca"])
def test_a_second_init_command_is_refused_while_another_uses_the_cluster_folder(
    words, meanwhile, job
):
    run(*words("init one.example"))
    second = meanwhile(lambda: run_cli(["init", job], {}))
    run("init", "--renew")
    assert second == [(b"", b"Error: another command is using pykvd-cluster\n", 1)]


@pytest.mark.parametrize("command", WRITERS)
def test_commands_can_write_to_a_file_name_of_the_maximum_length(words, command):
    run(*words(command, "😀" * 63))
    run(*words(WRITERS[command], "😀" * 63))


@pytest.mark.parametrize(
    "command",
    [
        x if "--format" in x or "snapshot restore" in x else pytest.param(x, marks=pytest.mark.long)
        for x in WRITERS
    ],
)
def test_rerunning_a_killed_command_removes_its_temporary_files(words, command):
    if command in DIRECTORIES:
        Path("out").mkdir()
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, *words(command)], capture_output=True, check=False
    )
    assert (killed.returncode, bool(leftovers())) == (9, True), killed.stderr
    run(*words(command))
    assert leftovers() == []
