"""A member warns of history that nobody compacts: in time, seldom, and not of live data."""

from types import SimpleNamespace

import pytest

from pykvd.cluster.space import history_warning
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.unit.store.apply.machine import Machine

QUOTA = 2 << 20
MEMORY = 400_000


class Member:
    def __init__(self, machine, directory, caplog, **given):
        self.machine, self.store, self._caplog = machine, machine.applier.store, caplog
        self.warning = history_warning.HistoryWarning(
            SimpleNamespace(directory=directory),
            machine.applier,
            SimpleNamespace(sweeping=False),
            **{"quota": QUOTA, "compacts_early": False, "memory": lambda: None} | given,
        )

    def fill(self, key, *, until, size=20_000):
        """Put values until the store has that share of QUOTA; `key` gets the revision."""
        while self.store.backend.size_in_use < until * QUOTA:
            self.machine.put(key(self.store.revision), bytes(size))
            self.look()

    def look(self):
        self.machine.commit()
        self.machine.disk.run(self.warning.check())

    def lines(self):
        return [each.msg for each in self._caplog.records if "history is" in str(each.msg)]


@pytest.fixture
def make(tmp_path, caplog):
    machine = Machine()
    yield lambda **given: Member(machine, tmp_path, caplog, **given)
    machine.close()


def same(_revision):
    return b"key"


def new(revision):
    return b"key %d" % revision


def test_uncompacted_history_is_warned_of_at_half_the_quota_and_then_seldom(make):
    member = make()
    member.fill(same, until=0.45)
    assert not member.lines()
    member.fill(same, until=0.65)
    (line,) = member.lines()
    assert "the quota" in line.text
    assert "--auto-compaction-retention=1h" in line.text
    assert line.fields["history_bytes"] > QUOTA / 3
    member.fill(same, until=1)
    assert 2 <= len(member.lines()) <= 4


def test_without_a_quota_the_history_warning_uses_the_free_disk_space(make, monkeypatch):
    member = make(quota=0)
    monkeypatch.setattr(history_warning, "free_bytes", lambda _: QUOTA - member.store.backend.size)
    member.fill(same, until=0.65)
    (line,) = member.lines()
    assert "the disk" in line.text


def test_a_store_filled_by_live_data_gets_no_history_warning(make):
    member = make()
    for _ in range(1000):
        member.machine.put(b"counter", b"1")
    member.fill(new, until=1)
    assert not member.lines()


def test_history_that_fills_the_space_left_by_live_data_gets_a_warning(make):
    member = make()
    member.fill(new, until=0.6)
    member.fill(same, until=0.88)
    assert len(member.lines()) == 1


@pytest.mark.parametrize(("patience", "is_warned"), [(900, False), (0, True)])
def test_no_history_warning_is_logged_soon_after_a_client_has_compacted(
    make, monkeypatch, patience, is_warned
):
    monkeypatch.setattr(history_warning, "COMPACTED_S", patience)
    member = make()
    member.fill(same, until=0.1)
    member.machine.apply(Command.COMPACT, rpc.CompactionRequest(revision=2))
    member.fill(same, until=0.9)
    assert bool(member.lines()) == is_warned


@pytest.mark.parametrize("is_released", [True, False])
def test_deleted_lock_keys_that_fill_the_memory_get_a_history_warning(make, is_released):
    used = 0
    member = make(memory=lambda: (used, MEMORY - used))
    for number in range(1100):
        member.machine.put(key := b"lock/%016x" % number, b"")
        if is_released:
            member.machine.apply(Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=key))
        used += 300
        if number % 100 == 99:
            member.look()
    assert ["the memory" in each.text for each in member.lines()] == [True] * is_released
