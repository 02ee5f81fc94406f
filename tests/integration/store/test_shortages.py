"""A lack of rights, descriptors, memory or space is no damage, and its advice works."""

import errno
import os
import re
import shutil
import subprocess
import sys
import threading

import lmdb
import pytest

import pykvd
from pykvd.store.mvcc.backend.environment import SHRINK_BYTES, Environment
from pykvd.store.wal.filesystem import OsFileSystem
from tests.harness import free_port, wait_until
from tests.integration.daemon.disks import needs_root
from tests.integration.daemon.processes import BIN
from tests.integration.pykvctl.runner import run_cli

#: Root without its capabilities is a user like any other.
UNPRIVILEGED = ("setpriv", "--bounding-set=-all", "--inh-caps=-all")
ADVICE = {errno.EMFILE: "ulimit -n", errno.ENOMEM: "free some memory", errno.ENOSPC: "free some sp"}


@pytest.fixture
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pykvd.serve(data_dir="data") as server, server.client() as client:
        client.put("k", "v")
        client.maintenance.save_snapshot("backup.db")
    return tmp_path / "data"


def said_by(*words):
    done = subprocess.run([*UNPRIVILEGED, *words], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def python(opening):
    code = f"import pykvd\nwith pykvd.{opening} as opened: getattr(opened, 'wait_stopped', int)()"
    return sys.executable, "-c", code


@needs_root
@pytest.mark.parametrize("part", ["db/1/data.mdb", "wal/*.wal"])
@pytest.mark.parametrize("opening", ["serve(data_dir='data')", "open('data')"])
def test_a_start_with_another_users_file_advises_chown(data, part, opening):
    file = max(data.glob(f"member/{part}"))
    os.chown(file, 12345, 12345)
    status, said = said_by(*python(opening))
    assert (status, "damaged" in said) == (1, False), said
    subprocess.run(["chown", "-R", re.search(r"chown -R (\S+)", said)[1], data], check=True)
    assert said_by(*python(opening)) == (0, "")


@needs_root
def test_a_member_with_an_unwritable_store_advises_chown_instead_of_discarding_its_data(tmp_path):
    with pykvd.serve_cluster(3, data_dir=tmp_path) as cluster:
        config = cluster[0].config
    os.chown(f"{config.data_dir}/member/db/1/data.mdb", 12345, 12345)
    clients, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = [f"--data-dir={config.data_dir}", "--on-damage=rejoin", f"--join={peers}"]
    flags += [f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}"]
    flags += [f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}"]
    status, said = said_by(BIN / "pykvd", *flags)
    assert (status, "chown -R" in said, os.listdir(config.data_dir)) == (1, True, ["member"]), said


@needs_root
@pytest.mark.parametrize("part", ["db/1/data.mdb", "wal/*.wal"])
def test_verify_reports_an_unreadable_file_as_permission_denied_rather_than_damage(data, part):
    file = max(data.glob(f"member/{part}"))
    os.chown(file, 12345, 12345)
    file.chmod(0o600)
    status, said = said_by(BIN / "pykvctl", "verify", "--data-dir=data")
    assert (status, "damage" in said.lower()) == (1, False), said
    assert re.search("permission denied\nhint: .* belongs to user 12345", said)


def lmdb_error(number):
    error = lmdb.Error(os.strerror(number))
    error.code = number
    return error


def refuse(monkeypatch, owner, name, error):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(owner, name, fail)


@pytest.mark.parametrize("number", ADVICE)
def test_resource_errors_from_lmdb_get_advice_and_are_not_reported_as_damage(
    data, monkeypatch, number
):
    refuse(monkeypatch, lmdb, "open", lmdb_error(number))
    with pytest.raises(OSError, match=ADVICE[number]), pykvd.serve(data_dir=data):
        pass
    for command in (
        "verify --data-dir=data",
        "defrag --data-dir=data",
        "snapshot verify backup.db",
        "snapshot status backup.db",
        "snapshot convert backup.db other.db",
        "snapshot salvage backup.db other.db",
        "snapshot restore backup.db --data-dir=data --replace",
    ):
        out, err, status = run_cli(command.split(), {})
        said = (out + err).decode()
        assert (status, ADVICE[number] in said) == (1, True), said
        assert not re.search("DAMAGED|damage:|invalid database|way out", said)
    assert os.listdir(data) == ["member"]


def test_verify_reports_running_out_of_memory_as_an_error_rather_than_damage(data, monkeypatch):
    refuse(monkeypatch, Environment, "scan", MemoryError())
    out, err, status = run_cli(["verify", f"--data-dir={data}"], {})
    assert (status, out, err.splitlines()[0]) == (1, b"", b"Error: out of memory")


def test_snapshot_restore_hitting_a_full_disk_keeps_the_old_data_dir_and_hints_to_free_space(
    data, monkeypatch
):
    refuse(monkeypatch, OsFileSystem, "pwritev", OSError(errno.ENOSPC, "No space left on device"))
    _, err, status = run_cli(
        ["snapshot", "restore", "backup.db", "--data-dir=data", "--replace"], {}
    )
    assert (status, b"hint: free some space" in err, os.listdir(data)) == (1, True, ["member"])


def test_running_out_of_lmdb_reader_slots_raises_no_corruption_alarm(monkeypatch, caplog):
    config = pykvd.Config(corrupt_check_time=0.1, unsafe_no_fsync=True)
    with pykvd.serve_cluster(3, config) as cluster, cluster.client() as client:
        client.put("k", "v")
        for name in ("scan", "run", "runs"):
            refuse(monkeypatch, Environment, name, lmdb.ReadersFullError("no reader is free"))
        # More than one round of three members, so that the first has been judged.
        wait_until(lambda: caplog.text.count("to compare it with") > 6, "comparisons")
        assert client.maintenance.alarms() == []
        monkeypatch.undo()


def test_defrag_does_not_damage_a_hard_linked_copy_of_the_data_directory(data):
    with pykvd.serve(data_dir=data) as server, server.client() as client:
        for _ in range(2 * SHRINK_BYTES >> 20):
            client.put("large", bytes(1 << 20))
    shutil.copytree(data, "copy", copy_function=os.link)
    assert run_cli(["defrag", "--data-dir=data"], {})[2] == 0
    wait_until(lambda: "pykvd-shrink" not in str(threading.enumerate()), "the old file's release")
    assert run_cli(["verify", "--data-dir=copy"], {})[2] == 0
