"""Stores around one archive are copied, lost, rolled back and restored, on virtual time.

After each accident: no two stores have alternated in a timeline, none has pruned what a running one
wrote, a loss is reported, and every recent moment of production restores by following the message.
"""

import asyncio
import re
import shutil
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count, groupby
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest

from pykvd import Config, backup
from pykvd.cluster.archiver.archiver import Archiver
from pykvd.cluster.archiver.schedule import CHECK_MAX_S
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.node import Node
from pykvd.common import clock_revisions
from pykvd.config.urls import parse_members
from pykvd.offline.restore import restore as restore_file
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.forming.initial_cluster import new_cluster
from pykvd.server.wiring import source_of
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.stores import DirectoryStore
from pykvd.store.membership import Action, Member
from pykvd.store.wal.filesystem import OsFileSystem
from tests.simulation.simulator.clocks import REVISION_EPOCH_NS, right_time
from tests.simulation.simulator.disk import Disk, DiskSpeed, SimulatedWalWriter
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.simulation.simulator.run import SeedFailed, quiet_logs
from tests.simulation.simulator.world import MEMORY
from tests.unit.cluster.node.running import CONFIG, propose

ACCIDENTS = (
    *("clone", "rehearsal", "rehearsal_on_a_clone", "empty_start", "rollback"),
    *("snapshot_restore", "replacement", "new_machine"),
    *("brief_clone", "rollback_of_roles", "rollback_to_a_restore", "rollback_in_an_outage"),
    *("deployments", "late_write", "overlap", "deployed_rehearsal"),
)
#: Seconds between snapshots, and of production's retention.
EVERY, KEEP = 5.0, 40


class _Unobserved:
    def submitted(self, records):
        pass

    reported = submitted


class _WatchedArchive(Archive):
    def __init__(self, server):
        super().__init__(DirectoryStore(server.site.place))
        self._server, self._site = server, server.site

    def catalog(self, *arguments, **options):
        if self._site.is_out:
            raise backup.StoreError("out of reach")
        return super().catalog(*arguments, **options)

    def write(self, name, content, **options):
        self._site.writers[name] = self._server
        return super().write(name, content, **options)

    def remove(self, objects):
        for name, _ in objects:
            writer = self._site.writers.pop(name, self._server)
            if writer is not self._server and writer.is_running:
                self._site.violations.append(f"{self._server.directory.name} has pruned {name}")
        return super().remove(objects)


class Server:
    """A single member with the default IDs. Its files are real, so that restores can make them."""

    def __init__(self, site, name, keep):
        self.site, self.directory, self.is_running = site, site.home / name, False
        self.config = Config(
            backup_to=str(site.place), backup_lag=0.5, backup_every=EVERY, backup_keep=f"{keep}s"
        )

    def start(self, seconds=2.0):
        site, target = self.site, backup.Target(data_dir=self.directory)
        members = parse_members(target.initial_cluster)
        new = new_cluster(target.name, members, target.initial_cluster_token)
        self._disk = Disk(self.directory, site.rng, DiskSpeed(), new, log_files=OsFileSystem())
        self._loop = ProcessLoop(site.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.is_running = True
        self._do(self._boot)
        site.wait(seconds)

    async def _boot(self):
        loop, disk, rng = self._loop, self._disk, self.site.rng

        async def run(work):
            await asyncio.sleep(rng.uniform(0.0, 0.1))
            return work()

        self._node = node = Node(
            CONFIG,
            disk.open(loop),
            on_failure=loop.fail,
            log_writer=lambda wal, failed: SimulatedWalWriter(wal, disk, _Unobserved(), failed),
            machine=Machine(
                loop.time_of_day, lambda: round(loop.time() * 1e9), loop.time, rng, loop.time
            ),
        )
        node.timings.charge = lambda *_: None  # it measures real time, which must not steer a run
        self.archiver = Archiver(source_of(node), self.config, _WatchedArchive(self), run=run)
        await node.start()
        self.archiver.start()

    def _do(self, work):
        started = []
        self._loop.run(lambda: started.append(asyncio.ensure_future(work())))
        while not started[0].done():
            self.site.wait(0.01)
        started[0].result()

    def apply(self, request):
        self._do(partial(propose, self._node, request))

    def put(self, value):
        self.apply(rpc.PutRequest(key=b"key", value=value))

    def compact(self):
        request = rpc.CompactionRequest(revision=self._node.store.revision)
        self.apply(request)
        self.site.wait(2.0)

    def add_role(self, name):
        self.apply(rpc.AuthRoleAddRequest(name=name))

    def shrink(self):
        """Add a member and remove it."""
        learner = Member(7, "", ("http://127.0.0.1:1",), is_learner=True)
        for action in Action.ADD, Action.REMOVE:
            self._do(partial(self._node.reconfigurer.change, action, learner))

    def meet_original(self):
        """As a lone clone does whose --join reaches its original."""
        self._do(self._node.publisher.replace_identity)

    def stop(self):
        if self.is_running:
            self._do(self.archiver.finish)
            self._do(self._node.stop)
            self._loop.kill()
            self._disk.storage.wal.close()
            self.is_running = False

    @property
    def timeline(self):
        """The one that it has written to last."""
        return [name.timeline.short for name, by in self.site.writers.items() if by is self][-1]


class Site:
    """Production, a second machine with a short retention, their archive, and an operator."""

    def __init__(self, seed, home):
        self.rng, self.scheduler = Random(seed), Scheduler()
        self.home, self.place = home, home / "archive"
        self.production, self.staging = Server(self, "production", KEEP), Server(self, "staging", 2)
        #: The server that wrote each object, in the order of writing.
        self.writers = {}
        self.violations = []
        self.is_out = False
        #: Times, and production's value at each.
        self._moments = []
        #: The timelines that must vanish in time, and the values of those that must not.
        self._absorbed, self._last_states = set(), {}
        self._deployed_at = float("-inf")
        self._numbers = count()

    def wait(self, seconds):
        self.scheduler.run(self.scheduler.now + seconds)

    def write(self):
        self.production.put(value := b"production %d" % next(self._numbers))
        self.wait(1.5)
        self._moments.append((time.time_ns(), value))
        self.wait(EVERY + self.rng.uniform(0.5, EVERY))

    def restore(self, server, *, replaces, **options):
        target = backup.Target(data_dir=server.directory, replaces=replaces)
        backup.restore(self.place, target, **options)

    def copy(self, directory):
        self.production.stop()
        shutil.copytree(self.production.directory, directory)
        self.production.start()

    # Accidents

    def clone(self):
        self.copy(self.staging.directory)
        self._run_beside()

    def brief_clone(self):
        """Each of its runs ends before production need have noticed it."""
        self.write()
        self.copy(self.staging.directory)
        self.staging.config = replace(self.staging.config, backup_every=2.0, backup_keep="1s")
        for _ in range(self.rng.randint(1, 4)):
            self.staging.start(self.rng.uniform(0.0, 0.3))
            self.staging.put(b"staging")
            self.staging.stop()
            self.wait(self.rng.choice((0.0, EVERY)))
        self.write()
        self._discard_staging()

    def rehearsal(self):
        self.restore(self.staging, replaces=self.rng.random() < 0.5)
        self._run_beside()

    def rehearsal_on_a_clone(self):
        self.copy(self.staging.directory)
        self.restore(self.staging, replaces=True)
        self._run_beside()

    def deployed_rehearsal(self):
        """Staging starts as production does, whose recent past lies in an earlier timeline."""
        self.deploy()
        self.write()
        self.restore(self.staging, replaces=False, if_missing=True)
        if self.rng.random() < 0.5:
            self.write()
        self._run_beside()

    def _run_beside(self):
        self.staging.start()
        for _ in range(3):
            for _ in range(self.rng.choice((0, 1, 9))):
                self.staging.put(b"staging")
            self.rng.choice((self.write, partial(self.wait, EVERY)))()
        assert self.staging.timeline != self.production.timeline, "two stores share a timeline"
        assert not self.staging.archiver.state.behind, "running production is reported as lost"
        self._discard_staging()

    def _discard_staging(self):
        self.staging.stop()
        shutil.rmtree(self.staging.directory)
        self.staging = Server(self, "staging", 2)  # the next one is another store
        self.check()
        self._retire_as_told(self.production.archiver.state.kept)

    def empty_start(self):
        self._lose(None)

    def rollback(self):
        self.copy(self.home / "image")
        self.write()
        self._lose(self.home / "image")

    def rollback_of_roles(self):
        self.copy(self.home / "image")
        self.production.add_role(f"role {next(self._numbers)}")
        self._lose(self.home / "image")

    def rollback_to_a_restore(self):
        """The image is from before the restored store's first start, so it has no identity."""
        self.production.stop()
        self.restore(self.production, replaces=True)
        shutil.copytree(self.production.directory, self.home / "image")
        self.production.start()
        self.write()
        self._lose(self.home / "image")

    def rollback_in_an_outage(self):
        """The store overtakes its archive, compacts the proof away and restarts, all unseen."""
        self.copy(self.home / "image")
        self.write()
        self._lose(self.home / "image", unseen_writes=20)

    def _lose(self, image, unseen_writes=0):
        production, lost = self.production, self.production.timeline
        production.stop()
        shutil.rmtree(production.directory)
        if image:
            image.rename(production.directory)
        if unseen_writes:
            self.is_out = True
            production.start()
            for _ in range(unseen_writes):
                production.put(b"unseen")
            production.compact()
            production.stop()
            self.is_out = False
        production.start()
        if self.rng.random() < 0.5:
            production.stop()
            production.start()
        self.check()
        self._decide_on_loss(lost)

    def _decide_on_loss(self, lost):
        production = self.production
        self._keep_last_state(lost)
        problems = " ".join(backup.verify(self.place).problems)
        assert f"--latest --timeline {lost}" in problems, "verify is silent about a loss"
        assert f"--latest --timeline {lost}" in production.archiver.state.behind.advice
        if self.rng.random() < 0.5:
            self._retire_as_told(production.archiver.state.behind)
        else:
            self.replacement(timeline=lost)

    def _retire_as_told(self, notice):
        for old, new in re.findall(r"--timeline (\w+) --successor (\w+)", notice.advice):
            backup.retire(self.place, old, successor=new)

    def snapshot_restore(self):
        self.copy(image := self.home / "image")
        self.write()
        self.production.stop()
        target = backup.Target(data_dir=self.production.directory, replaces=True)
        bump = self.rng.choice((0, backup.BUMP_REVISION))
        (file,) = image.glob("member/db/*/data.mdb")
        restore_file(
            file, target, skip_hash_check=True, bump_revision=bump, mark_compacted=bool(bump)
        )
        shutil.rmtree(image)
        self.production.start()

    def replacement(self, **options):
        self.production.stop()
        self.restore(self.production, replaces=True, **options)
        self.production.start()

    def new_machine(self):
        self.production.stop()
        shutil.rmtree(self.production.directory)
        self.restore(self.production, replaces=False)
        self.production.start()
        assert self._read() == [self._moments[-1][1]]
        self._retire_as_told(self.production.archiver.state.kept)

    def deploy(self, seconds=2.0, pause=0.0):
        """Replace production by a container without a disk."""
        self.production.stop()
        self.wait(pause)
        self.production = self.next_container()
        self.production.start(seconds)

    def next_container(self, **moment):
        server = Server(self, f"container {next(self._numbers)}", KEEP)
        server.config, self._deployed_at = self.production.config, self.scheduler.now
        self.restore(server, replaces=False, if_missing=True, **moment)
        return server

    def deployments(self):
        for _ in range(self.rng.randint(2, 6)):
            self.production.stop()
            self._absorbed.add(self.production.timeline)
            self.deploy(self.rng.choice((0.0, 2.0)), self.rng.choice((0.0, EVERY, KEEP)))
            if self.rng.random() < 0.5:
                self.wait(2.0)
                self.write()
        self.wait(2.0)

    def late_write(self):
        """The old container archives a change after the new one's restore, and then stops."""
        new, lost = self.next_container(), self.production.timeline
        role = f"role {next(self._numbers)}"
        self.rng.choice((self.write, partial(self.production.add_role, role)))()
        self.production.stop()
        self.production = new
        new.start()
        for _ in range(self.rng.randint(0, 2)):
            self.deploy()
        self._decide_on_loss(lost)

    def overlap(self):
        """The old container stops only after the new one has started."""
        old, self.production = self.production, self.next_container()
        self.production.start()
        if self.rng.random() < 0.5:
            old.put(b"old container")
        self.wait(self.rng.choice((1.0, EVERY)))
        old.stop()
        self.write()
        assert self.production.archiver.state.kept.blocks_start, "the doctor does not warn"
        with pytest.raises(backup.ArchiveError, match=r"choose with --timeline.*backup retire"):
            self.next_container()
        self._keep_last_state(old.timeline)
        self._retire_as_told(self.production.archiver.state.kept)
        self.deploy()

    # Checks

    def _keep_last_state(self, timeline):
        self._last_states[timeline] = self._read(timeline=timeline)

    def _read(self, **moment):
        return [each.value for each in backup.read(self.place, **moment)[1]]

    def check(self):
        assert not self.violations, self.violations[0]
        for history in {name.timeline for name in self.writers}:
            writers = (by for name, by in self.writers.items() if name.timeline == history)
            assert len([*groupby(writers)]) <= 2, "two stores go on in one timeline"
        recent = [each for each in self._moments if time.time_ns() - each[0] < KEEP * 10**9]
        for at, value in [*recent, (None, self._moments[-1][1])]:
            try:
                found = self._read(at=at)
            except backup.ArchiveError as error:
                offered = re.findall(r"\b([0-9a-f]{8}) \(", str(error))
                found = [e for each in offered for e in self._read(at=at, timeline=each)]
            assert value in found, f"time {at} gives {found}, not {value}"

    def check_settled(self):
        """The operator has followed the advice, so nothing is asked or reported."""
        assert self._read() == [self._moments[-1][1]]
        state = self.production.archiver.state
        assert not (report := state.behind or state.kept or state.error), report

    def check_retention(self):
        first_pruning = self._deployed_at + 2 * CHECK_MAX_S - self.scheduler.now
        self.wait(max(KEEP, first_pruning) + 3 * EVERY)
        assert not backup.verify(self.place).problems
        left = Counter(name.timeline.short for name in self.writers if name.kind == "snapshot")
        assert left.pop(self.production.timeline) <= KEEP / EVERY + 3
        assert set(left.values()) <= {1}, f"retired timelines are not pruned: {left}"
        directories = {each.name[-8:] for each in self.place.iterdir()}
        assert not directories & self._absorbed, "earlier deployments are not removed"
        for timeline, values in self._last_states.items():
            assert self._read(timeline=timeline) == values, "what the successor lacks is pruned"
        self.check_settled()


@contextmanager
def site_of(seed):
    """Production runs and has archived a write."""
    with (
        TemporaryDirectory(prefix="pykvd-accidents-", dir=MEMORY) as home,
        pytest.MonkeyPatch.context() as patch,
        quiet_logs(),
    ):
        site = Site(seed, Path(home))
        patch.setattr(clock_revisions, "_EPOCH_NS", REVISION_EPOCH_NS)
        patch.setattr(time, "time_ns", lambda: right_time(site.scheduler.now))
        try:
            site.production.start()
            site.write()
            yield site
        finally:
            site.production.stop()
            site.staging.stop()


def run_accidents(seed, accidents=()):
    """Run the given accidents, or else some that the seed draws. Raises `SeedFailed`."""
    accidents = accidents or Random(seed).choices(ACCIDENTS, k=3)
    try:
        with site_of(seed) as site:
            for each in accidents:
                getattr(site, each)()
                site.write()
                site.check()
                site.check_settled()
            site.check_retention()
    except Exception as error:
        raise SeedFailed(f"run_accidents({seed}, {accidents}): {error!r}") from error
    return Counter(accidents)
