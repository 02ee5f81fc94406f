"""--force-new-cluster, and power that fails while it writes: nothing is lost, it can be redone."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from pykvd.cluster.node import force_new_cluster
from pykvd.cluster.node.force_new_cluster import RemovedMemberError, expel_others
from pykvd.cluster.node.reconfigurer import as_conf_change
from pykvd.raft import EntryKind
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.membership import Action, Member, MemberChange
from pykvd.store.wal import EntryRecord, HardState
from tests.harness.models import seeds
from tests.simulation.simulator.disaster import lose_all_but
from tests.simulation.simulator.disk import Disk, DiskSpeed, Unsynced
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import MEMORY, World

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.store.datadir.storage import Storage

#: What is not synced is lost by sectors: after an entry of such a size each record may be the last.
PADDINGS = range(0, 512, 16)
FEW_AND_MANY = [range(6), pytest.param(range(6, 50), marks=pytest.mark.long)]


class _Seen(Exception):
    """What a test was about."""


class Left:
    """The disk of the member that is left of three."""

    def __init__(self, directory: Path, rng: Random, padding: int) -> None:
        initial_members = [Member(member, "", (f"http://m{member}",)) for member in (1, 2, 3)]
        bootstrap = Bootstrap(Identity(1, 0xC1), initial_members, joining=False)
        self.disk = Disk(directory, rng, DiskSpeed(), bootstrap)
        self.entries = [
            EntryRecord(2, 2, 0, b""),
            EntryRecord(2, 3, 0, bytes(padding)),
            EntryRecord(2, 4, 0, b"x"),
        ]
        self._with_storage(lambda each: each.wal.commit([*self.entries, HardState(2, 3, 3)]))

    def _with_storage(self, work: Callable[[Storage], object]) -> Storage:
        loop = ProcessLoop(Scheduler(), rate=1.0, offset=0.0, stepped=lambda: None)
        opened = []

        def run() -> None:
            opened.append(self.disk.open(loop))
            work(opened[0])

        loop.run(run)
        loop.kill()
        self.disk.leave()
        return opened[0]

    def lose_power_in_expel(self) -> None:
        """Begin what the flag asks for; the disk has any part of it."""

        def begin(storage: Storage) -> None:
            storage.wal = Unsynced(storage.wal)
            expel_others(storage, "f" * 32, 0, holds_level=False)

        self._with_storage(begin)
        self.disk.crash()

    def expel(self) -> None:
        """Do what the flag asks for."""
        self._with_storage(lambda storage: expel_others(storage, "f" * 32, 0, holds_level=False))
        self.disk.crash()

    def read(self) -> Storage:
        """What a start finds."""
        found = self._with_storage(lambda _: None)
        self.disk.log_files.forget()
        return found


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that costs no disk."""
    with TemporaryDirectory(prefix="pykvd-simulation-", dir=MEMORY) as path:
        yield Path(path)


def test_the_simulated_disk_of_a_never_started_member_reports_applied_index_zero(
    directory: Path,
) -> None:
    bootstrap = Bootstrap(Identity(4, 0xC1), [], joining=True)
    disk = Disk(directory / "m4", Random(0), DiskSpeed(), bootstrap)
    assert disk.applied() == (0, 0)
    assert not disk.directory.exists()


@pytest.mark.parametrize("padding", PADDINGS)
@pytest.mark.parametrize("seeds", FEW_AND_MANY)
def test_a_power_cut_during_force_new_cluster_loses_no_entry_and_commits_no_half_change(
    padding: int, seeds: range, directory: Path
) -> None:
    for seed in seeds:
        left = Left(directory / str(seed), World.rng_of(seed, f"disk {padding}"), padding)
        left.lose_power_in_expel()
        found = left.read()
        assert [each for each in found.replay.entries if each.index <= 4] == left.entries
        # Either all of it is committed, or no more than was before.
        assert found.hard_state.commit in (3, found.replay.last_index)


@pytest.mark.parametrize("padding", PADDINGS)
@pytest.mark.parametrize("seeds", FEW_AND_MANY)
def test_repeating_force_new_cluster_completes_an_attempt_cut_short_by_power_loss(
    padding: int, seeds: range, directory: Path
) -> None:
    for seed in seeds:
        left = Left(directory / str(seed), World.rng_of(seed, f"disk {padding}"), padding)
        left.lose_power_in_expel()
        left.expel()
        found = left.read()
        assert [each for each in found.replay.entries if each.index <= 4] == left.entries
        assert found.hard_state.commit == found.replay.last_index > 4


@pytest.mark.parametrize("seed", seeds(12, short=4))
def test_a_survivor_serves_all_its_data_despite_crashes_during_force_new_cluster(seed: int) -> None:
    with Script(seed=seed) as script:
        for number in range(5):
            script.put(script.leader, b"k%d" % number)
        script.run(1.0)
        left = script.members[seed % 3]
        lose_all_but(left)
        for _ in range(1 + seed % 2):
            left.start_torn()
        if seed % 3:
            # Without the flag it waits for the others, or goes on alone; either way it has it all.
            left.start()
            script.run(3.0)
            left.crash()
        left.forced = True
        left.start()
        script.until(lambda: left.serving)
        assert all(script.get(left, b"k%d" % number).count for number in range(5))
        script.put(left, b"k1")


def test_force_new_cluster_never_serves_if_an_injected_bug_drops_its_commit_index_record(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The rule that the tests above rest on, broken on purpose."""
    expel = force_new_cluster.expel_others

    def forget_mark(storage: Storage, *arguments, **options) -> None:
        wal, state = storage.wal, storage.hard_state
        storage.wal = SimpleNamespace(commit=lambda records: wal.commit(records[:-1]))
        expel(storage, *arguments, **options)
        storage.wal, storage.hard_state = wal, state

    monkeypatch.setattr("tests.simulation.simulator.member.expel_others", forget_mark)
    with suppress(_Seen), Script() as script:
        script.put(script.leader, b"k1")
        left = script.followers[0]
        lose_all_but(left)
        left.forced = True
        left.start()
        script.run(20.0)
        assert not left.serving
        # What leaving the script would check does not hold.
        raise _Seen


def test_force_new_cluster_is_refused_on_a_member_whose_log_holds_its_own_removal(
    tmp_path: Path,
) -> None:
    removal = MemberChange(Action.REMOVE, Member(1, "", ()), origin=0, sequence=0)
    entry = EntryRecord(2, 5, EntryKind.CONF_CHANGE, as_conf_change(removal).encode())
    left = Left(tmp_path, Random(0), padding=0)
    left._with_storage(lambda storage: storage.wal.commit([entry]))

    def expel(storage: Storage) -> None:
        with pytest.raises(RemovedMemberError, match="snapshot restore"):
            expel_others(storage, "f" * 32, 0, holds_level=False)

    assert left._with_storage(expel).hard_state.commit == 3
