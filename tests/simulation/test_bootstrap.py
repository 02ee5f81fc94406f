"""Members without data found a cluster once, whatever the network and the name server do.

The product's own search for a cluster (`JoinLoop`, `BootstrapAcceptor`) runs in processes of
virtual time. For a while messages are lost, processes die, and names lead to some of the members or
elsewhere.
"""

from __future__ import annotations

import asyncio
import json
from random import Random
from typing import TYPE_CHECKING, Any, cast

import pytest

from pykvd import Config
from pykvd.cluster.autopilot.bootstrap import BootstrapMember, electorate
from pykvd.cluster.autopilot.reports import MemberState
from pykvd.cluster.autopilot.startup_policy import Bootstrapped
from pykvd.cluster.discovery import survey
from pykvd.cluster.discovery.acceptor import BootstrapAcceptor
from pykvd.cluster.discovery.join_loop import JoinLoop
from pykvd.cluster.discovery.survey import JoinAddress, as_json
from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.config.urls import URL
from pykvd.store.membership import Member, member_id
from tests.harness.models import new_seed
from tests.harness.server import memory_directory
from tests.simulation.simulator.loop import ProcessLoop, Scheduler

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

TOKEN = "t"
SEEDS = range(60)
#: Virtual seconds after the last fault.
PEACE = 60.0


class _Loop(ProcessLoop):
    seeker: Seeker


class Town:
    """All that may found the cluster."""

    def __init__(self, seed: int, home: Path) -> None:
        self.rng = Random(seed)
        self.scheduler = Scheduler()
        self.expected = self.rng.choice((1, 2, 3))
        self.loss = self.rng.choice((0.0, 0.1, 0.4))
        self.lies = True
        self.seekers = [Seeker(self, number, home) for number in range(electorate(self.expected))]

    def send(self, arrive: Callable[[], object]) -> None:
        """Deliver something, late or never."""
        if self.rng.random() >= self.loss:
            self.scheduler.after(self.rng.uniform(0.0, 0.2), arrive)

    async def places(self, _config: Config, _why: dict[str, str]) -> list[JoinAddress]:
        """What the name server tells."""
        urls = [seeker.url for seeker in self.seekers]
        if self.lies:
            urls = [url for url in urls if self.rng.random() < 0.7] + ["http://10.9.9.9:2380"]
        return [JoinAddress(url, "") for url in urls]

    async def ask(self, url: str, path: str, payload: bytes, limit: float, **_: object) -> bytes:
        """A call through the network."""
        loop = cast("_Loop", asyncio.get_running_loop())
        target = next((seeker for seeker in self.seekers if seeker.url == url), None)
        answer: asyncio.Future[Any] = loop.create_future()

        def settle(result: object) -> None:
            if not answer.done():
                answer.set_result(result)

        def back(result: object) -> None:
            self.send(lambda: loop.run(lambda: settle(result)))

        def arrive() -> None:
            if target is None or not target.loop.alive:
                back(ConnectionRefusedError(111, "Connection refused"))
            else:
                target.loop.run(lambda: back(target.answer(path, payload)))

        self.send(arrive)
        async with asyncio.timeout(limit):
            result = await answer
        if isinstance(result, BaseException):
            raise result
        return cast("bytes", result)

    def trouble(self) -> None:
        """Kill one, or start one again."""
        if self.lies:
            seeker = self.rng.choice(self.seekers)
            if seeker.loop.alive:
                seeker.loop.kill()
            else:
                seeker.start()
            self.scheduler.after(self.rng.expovariate(1.0), self.trouble)

    def clusters(self) -> set[int]:
        """The clusters that anybody is in; 0 for those who are in none."""
        return {seeker.cluster for seeker in self.seekers}


class Seeker:
    """A member through its lives; `cluster` is on its disk, as are its promises."""

    def __init__(self, town: Town, number: int, home: Path) -> None:
        self.town = town
        self.url = f"http://10.0.0.{number}:2380"
        self.initial_member = BootstrapMember(f"n{number}", (self.url,))
        self.file = home / str(number) / "founders.json"
        self.cluster = 0
        self.members: list[bytes] = []
        self.acceptor_service: BootstrapAcceptor | None = None
        self.loop = _Loop(town.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.loop.alive = False

    def start(self) -> None:
        """Begin a new life."""
        self.acceptor_service = None
        self.loop = _Loop(self.town.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.loop.seeker = self
        if not self.cluster:
            self.loop.run(lambda: self.loop.create_task(self._seek()))

    async def _seek(self) -> None:
        self.acceptor_service = BootstrapAcceptor(self.initial_member, TOKEN, self.file)
        config = Config(
            name=self.initial_member.name,
            join=("members.test",),
            bootstrap_expect=self.town.expected,
            initial_cluster_token=TOKEN,
            initial_advertise_peer_urls=(URL.parse(self.url),),
        )
        outcome = await JoinLoop(config, self.acceptor_service, None).run()
        self.acceptor_service = None
        await asyncio.sleep(self.town.rng.uniform(0.0, 0.5))  # it writes its first data
        if isinstance(outcome, Bootstrapped):
            urls = [initial_member.urls for initial_member in outcome.initial_members]
            found = [Member(member_id(each, TOKEN), "", each) for each in urls]
            self.members = [member.encode() for member in found]
        self.cluster = outcome.cluster_id

    def answer(self, path: str, payload: bytes) -> object:
        """What it says to another member: bytes, or an error."""
        if self.acceptor_service and path == wire.MEET:
            return self.acceptor_service.serve(cast("Any", None), payload)
        if self.cluster and path == wire.MEET and json.loads(payload)["kind"] == "hello":
            state = MemberState(self.cluster, tuple(map(Member.decode, self.members)))
            return json.dumps(as_json(state)).encode()
        if self.cluster and path == wire.JOIN:
            running = [each for each in self.town.seekers if each.members and each.loop.alive]
            if len(running) <= self.town.expected // 2:
                return RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
            return wire.encode_admission(1, wire.encode_members(self.cluster, self.members))
        if self.acceptor_service or self.cluster:
            return RpcError(Code.UNIMPLEMENTED, "unknown method")
        return ConnectionRefusedError(111, "Connection refused")


def play(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Found a cluster in trouble, then let all find it in peace."""
    with memory_directory() as home:
        town = Town(seed, home)
        monkeypatch.setattr(survey, "ask", town.ask)
        monkeypatch.setattr(survey, "find_addresses", town.places)
        for seeker in town.seekers:
            town.scheduler.after(town.rng.uniform(0.0, 3.0), seeker.start)
        town.scheduler.after(3.0, town.trouble)
        town.scheduler.run(town.rng.uniform(0.0, 20.0))
        assert len(town.clusters() - {0}) <= 1, f"seed {seed}: two clusters"
        town.lies, town.loss = False, 0.0
        for seeker in town.seekers:
            if not seeker.loop.alive:
                seeker.start()
        town.scheduler.run(town.scheduler.now + PEACE)
        assert len(town.clusters()) == 1, f"seed {seed}: {town.clusters()}"
        assert 0 not in town.clusters(), f"seed {seed}: no cluster"


def test_exactly_one_cluster_is_founded_under_faults_for_fixed_seeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seed in SEEDS:
        play(seed, monkeypatch)


@pytest.mark.long
def test_exactly_one_cluster_is_founded_under_faults_for_fresh_seeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A failure names its seed."""
    for _ in range(1000):
        play(new_seed(), monkeypatch)
