"""`revert` and `undo` lose nothing in a store that is almost full, also beside a writer."""

import re
import shlex
import threading
import time
import warnings
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

import pykvd
from pykvd.backup import Target, restore_snapshot
from pykvd.client import errors
from tests.harness import wait_until
from tests.integration.pykvctl.runner import run_cli

QUOTA = 8 << 20
CONFIG = {"quota_backend_bytes": QUOTA, "unsafe_no_fsync": True, "backend_batch_limit": 1}


@pytest.fixture(params=["init", pytest.param("open", marks=pytest.mark.long)])
def store(request, tmp_path):
    """A client, and the flag with which pykvctl reaches its store."""
    if request.param == "open":
        with pykvd.open(tmp_path / "data", pykvd.Config(**CONFIG)) as client:
            yield client, f"--url=file://{tmp_path / 'data'}"
        return
    config = pykvd.Config(auto_compaction_retention="1h", early_compaction=True, **CONFIG)
    with pykvd.serve(config, data_dir=tmp_path, port=0) as server, server.client() as client:
        yield client, f"--endpoints={server.endpoint}"


def fill(client, prefix, share):
    """Write binary keys and values until the store has that share of its quota, or is full."""
    rng, written = Random(1), {}
    with suppress(errors.NoSpace):
        while client.maintenance.status().db_size_in_use < share * QUOTA:
            batch = {prefix + rng.randbytes(8): rng.randbytes(900) for _ in range(100)}
            client.put_many(batch)
            written |= batch
    return written


def values(client, prefix):
    return {each.key: each.value for each in client.scan(prefix, prefix=True)}


@contextmanager
def writer(client):
    done = threading.Event()

    def write():
        while not done.wait(0.01):
            with suppress(errors.NoSpace):
                client.put("counter", "1")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def rescue(command, client, flag, good):
    """Returns what the call or command has told of a failure."""
    if command.startswith("pykvctl"):
        words = ["--prefix"] if "undo" in command else [f"--rev={good}", "--keys-only"]
        _, err, status = run_cli([command.split()[1], "app/", flag, *words], {})
        return err.decode() if status else ""
    try:
        with warnings.catch_warnings(action="ignore"):
            if command == "undo":
                client.undo("app/", prefix=True)
            else:
                client.revert("app/", revision=good)
    except errors.EtcdError as error:
        return "\n".join([str(error), *error.__notes__])
    return ""


@pytest.mark.parametrize("command", ["pykvctl revert", "undo"])
def test_all_keys_come_back_although_the_rescue_starts_an_early_compaction(store, command):
    client, flag = store
    data = fill(client, b"app/", 0.55)
    good = client.delete("app/", prefix=True).revision - 1
    with writer(client):
        assert rescue(command, client, flag, good) == ""
    assert values(client, "app/") == data
    wait_until(lambda: client.history("counter").compact_revision > good, "the early compaction")


@pytest.mark.in_ci("init-pykvctl revert", "init-undo")
@pytest.mark.parametrize("command", ["pykvctl revert", "pykvctl undo", "revert", "undo"])
def test_a_refused_rescue_saves_the_values_and_the_named_import_writes_them(store, command):
    client, flag = store
    data = fill(client, b"app/", 0.05)
    fill(client, b"logs/", 2)
    wait_until(client.maintenance.alarms, "the alarm")
    good = client.delete("app/", prefix=True).revision - 1
    with writer(client):
        told = rescue(command, client, flag, good)
    assert "space exceeded" in told
    assert client.count("app/", prefix=True, revision=good) == len(data)
    words = shlex.split(re.search("`pykvctl (import .*?)`", told)[1])
    assert Path(words[1]).stat().st_mode & 0o077 == 0

    client.delete("logs/", prefix=True)
    wait_until(lambda: not client.maintenance.alarms(), "the alarm to end", 60)
    with pytest.raises(errors.Compacted):
        client.count("app/", prefix=True, revision=good)
    assert run_cli([*words, flag, "--keys-only"], {})[2] == 0
    assert values(client, "app/") == data


@pytest.mark.long
def test_two_deletions_are_listed_and_the_named_one_is_undone(store):
    client, flag = store
    fill(client, b"logs/", 0.85)
    data = fill(client, b"app/", 0.87)
    # So full a store may drop the older half of its revisions. Keep the accident in the newer half.
    for _ in range(2000):
        client.put("counter", "0")
    with writer(client):
        accident = client.delete("app/", prefix=True).revision
        client.put_many({"app/tmp/a": "1", "app/tmp/b": "2"})
        client.delete("app/tmp/", prefix=True)
        told = rescue("pykvctl undo", client, flag, 0)
        assert values(client, "app/") == {}
        command = re.search(f"`pykvctl (undo [^`]* --rev {accident}[^`]*)`", told)[1]
        assert run_cli(shlex.split(command), {})[2] == 0
    assert values(client, "app/") == data


@pytest.mark.long
@pytest.mark.parametrize("settings", ["init", "open"])
def test_a_time_before_the_first_start_reads_the_restored_state(tmp_path, settings):
    config = pykvd.Config(auto_compaction_retention="1h", early_compaction=True, **CONFIG)
    with pykvd.serve(config, data_dir=tmp_path / "old", port=None) as old, old.client() as client:
        fill(client, b"logs/", 0.85)
        client.put("counter", "saved")
        client.maintenance.save_snapshot(tmp_path / "saved.db")
    # The times of revisions are exact to a second.
    moment = time.time() + 1.1
    restore_snapshot(tmp_path / "saved.db", Target(data_dir=tmp_path / "new"))
    wait_until(lambda: time.time() > moment, "the moment to pass")
    with ExitStack() as stack:
        if settings == "open":
            client = stack.enter_context(pykvd.open(tmp_path / "new", pykvd.Config(**CONFIG)))
        else:
            server = stack.enter_context(pykvd.serve(config, data_dir=tmp_path / "new", port=None))
            client = stack.enter_context(server.client())
        with writer(client):
            wait_until(lambda: client.get_text("counter") == "1", "the writer")
            assert client.get("counter", revision=client.revision_at(moment)).value == b"saved"
