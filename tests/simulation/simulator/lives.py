"""All lives of a few machines with --join, under the product's rule (`autopilot.startup_policy`).

Raft is reduced to its outcome: a member that may lead and reaches a majority with no longer logs
commits at once. Events happen one after the other or at the same moment. After them all machines
restart, so the rule is asked both before and after the others' calls have arrived.
"""

from __future__ import annotations

from functools import cache, lru_cache
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot import startup_policy
from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.store.membership import Member

if TYPE_CHECKING:
    from collections.abc import Iterator

MACHINES = 5
#: --join names so many.
LISTED = 3
LEARNER, VOTER, REMOVED, WRITE = range(4)


class Disk:
    """Data; equal ones are one object. An entry is (what, member id); id % 10 is the machine."""

    def __init__(self, cluster: int, identity: int, own: int, log: tuple) -> None:
        self.cluster, self.identity, self.own, self.log = cluster, identity, own, log
        stages = {each: what for what, each in log if what != WRITE}
        self.members = {each: what for each, what in stages.items() if what != REMOVED}
        self.voters = {each for each, what in stages.items() if what == VOTER}
        self.machines = {each % 10 for each in self.members}
        self.changes = {entry for entry in log if entry[0] != WRITE}
        self.state = startup_policy.MemberState(
            cluster,
            tuple(
                Member(each, f"m{each % 10}", (str(each % 10),), is_learner=what == LEARNER)
                for each, what in self.members.items()
            ),
            member_id=own,
            identity=str(identity),
            former=(str(cluster),) * (identity != cluster),
            removed=frozenset(stages.keys() - self.members.keys()),
            applied=(len(log), 1),
        )

    def has(self, other: Disk) -> bool:
        return self.log[: len(other.log)] == other.log

    def __repr__(self) -> str:
        return f"Disk({self.identity}, {self.own}, {self.log})"


disk_of = cache(Disk)


class State(NamedTuple):
    """A machine has a `Disk`, or else whether it has seen a cluster; None if it is off."""

    disks: tuple[Disk | bool | None, ...]
    expected: int
    cut: frozenset[int] = frozenset()
    moved: frozenset[int] = frozenset()
    leaving: frozenset[int] = frozenset()
    rolled_back: frozenset[int] = frozenset()
    """The ids of members that have forgotten something."""
    newest: Disk | None = None
    """The first cluster's longest log; None once a member led without it, and could not know."""
    serial: int = 1


@lru_cache(1 << 16)
def _decide(number: int, own: Disk | bool, expected: int, answers: tuple, callers: tuple | None):
    """`callers` is None before they have called."""

    def said(
        at: int, disk: Disk | bool | None
    ) -> startup_policy.MemberState | startup_policy.Newcomer | None:
        if isinstance(disk, bool):
            return startup_policy.Newcomer(BootstrapMember(f"m{at}", (str(at),)), str(at), disk)
        return disk and disk.state

    heard = startup_policy.PeerReports(
        {str(at): said(at, disk) for at, disk in answers},
        {str(at): disk.state for at, disk in callers or ()},
        0.0 if callers is None else startup_policy.LISTEN,
    )
    if isinstance(own, bool):
        return startup_policy.decide(
            startup_policy.Empty(said(number, own), expected, remembered="seen" * own), heard
        )
    return startup_policy.decide(
        startup_policy.Data(own.state, (len(own.log), 1), joins=True), heard
    )


class _Settling:
    """Lets the members act until nothing changes, and checks what they do."""

    def __init__(self, state: State) -> None:
        self.state, self.disks = state, list(state.disks)
        self.newest, self.serial = state.newest, state.serial
        self.moved, self.leaving = set(state.moved), set(state.leaving)
        self.serving: set[int] = set()
        on = [at for at, disk in enumerate(self.disks) if disk is not None]
        self.near = {a: [b for b in on if (a in state.cut) == (b in state.cut)] for a in on}

    def run(self) -> State:
        self._round(has_listened=False)
        for _ in range(20):
            before = [*self.disks]
            self._round(has_listened=True)
            if self.disks == before:
                break
        else:
            raise AssertionError("the members do not come to rest")
        for at in self.serving:
            own = self.disks[at]
            if isinstance(own, Disk) and own.voters == {own.own}:
                assert all(each.changes <= own.changes for each in self._kin(at)), "leads alone"
        return self.state._replace(
            disks=tuple(self.disks),
            moved=frozenset(self.moved),
            leaving=frozenset(),
            newest=self.newest,
            serial=self.serial,
        )

    def _asks(self, a: int, b: int) -> bool:
        disk = self.disks[a]
        return b < LISTED or (type(disk) is Disk and b in disk.machines and b not in self.moved)

    def _in_earshot(self, at: int) -> list[Disk]:
        near = (b for b in self.near[at] if self._asks(at, b) or self._asks(b, at))
        return [self.disks[b] for b in near if b != at and type(self.disks[b]) is Disk]

    def _kin(self, at: int) -> list[Disk]:
        return [each for each in self._in_earshot(at) if each.identity == self.disks[at].identity]

    def _round(self, *, has_listened: bool) -> None:
        disks = self.disks
        for at, near in self.near.items():
            if disks[at] is None:
                continue
            asked = (b for b in range(MACHINES) if self._asks(at, b))
            answers = tuple((b, disks[b] if b in near else None) for b in asked)
            callers = tuple(
                (b, disks[b]) for b in near if type(disks[b]) is Disk and self._asks(b, at)
            )
            if disks[at] is False and has_listened and self._in_earshot(at):
                disks[at] = True
            given = (answers, callers if has_listened else None)
            self._act(at, _decide(at, disks[at], self.state.expected, *given))

    def _act(self, at: int, decision: startup_policy.Decision) -> None:
        own, kind = self.disks[at], type(decision)
        if kind is startup_policy.Serve:
            self._lead(at)
        elif kind is startup_policy.Bootstrap:
            founders = sorted(map(int, decision.voters))[: self.state.expected]
            assert not any(map(self._in_earshot, founders)), "bootstraps beside a cluster"
            number = self._next()
            log = tuple((VOTER, number + each) for each in founders)
            for each in founders:
                self.disks[each] = disk_of(number, number, number + each, log)
        elif kind is startup_policy.Join:
            for other in map(int, decision.urls):
                if other in self.serving and self._admit(at, other):
                    return
        elif kind is startup_policy.Stop:
            if self.newest and own.identity == self.newest.identity:
                is_sound = own.own in self.newest.members and own.own not in self.state.rolled_back
                assert not is_sound, "stops though it has lost nothing"
            self.disks[at] = True  # --on-damage=rejoin
            self.serving.discard(at)

    def _next(self) -> int:
        self.serial += 1
        return 10 * self.serial

    def _followers(self, at: int) -> list[int] | None:
        """The machines that follow this one; None unless they are a majority."""
        own, disks = self.disks[at], self.disks
        kin = [
            b for b in self.near[at] if type(disks[b]) is Disk and disks[b].identity == own.identity
        ]
        relayed = any(b < LISTED for b in kin)
        reached = (b for b in kin if relayed or not self.moved >= {at, b} or b == at)
        found = [b for b in reached if disks[b].own in own.members and own.has(disks[b])]
        votes = sum(disks[b].own in own.voters for b in found)
        return found if own.own in own.voters and 2 * votes > len(own.voters) else None

    def _commit(self, at: int, followers: list[int], *entries: tuple[int, int]) -> None:
        own = self.disks[at]
        for b in followers:
            self.disks[b] = disk_of(own.cluster, own.identity, self.disks[b].own, own.log + entries)
        self.moved.difference_update(followers)
        self.serving.update(followers)
        if self.newest and self.newest.identity == own.identity:
            self.newest = self.disks[at]

    def _lead(self, at: int) -> None:
        own, followers = self.disks[at], self._followers(at)
        if followers is None:
            return
        if self.newest and self.newest.identity == own.identity and not own.has(self.newest):
            assert all(map(own.has, self._kin(at))), "leads though it could have heard of more"
            self.newest = None
        entries = [] if at in self.serving else [(WRITE, self._next())]
        entries += [
            (VOTER, self.disks[b].own) for b in followers if self.disks[b].own not in own.voters
        ]
        self._commit(at, followers, *entries)
        for b in sorted(self.leaving.intersection(followers) - {at})[:1]:
            self._commit(at, followers, (REMOVED, self.disks[b].own))
            self.leaving.discard(b)
            self.serving.discard(b)
            self.disks[b] = None

    def _admit(self, at: int, other: int) -> bool:
        followers = self._followers(other)
        if followers is None:
            return False
        number, own = self._next() + at, self.disks[other]
        replaced = [(REMOVED, each) for each in own.members if each % 10 == at]
        self.disks[at] = disk_of(own.cluster, own.identity, number, ())
        self._commit(other, [*followers, at], *replaced, (LEARNER, number))
        return True


@lru_cache(1 << 16)
def settle(state: State) -> tuple[State, frozenset[int]]:
    """The state at rest, and the machines that serve in it. Raises AssertionError."""
    settling = _Settling(state)
    return settling.run(), frozenset(settling.serving)


def grown(size: int) -> State:
    """A cluster that began with one member."""
    first = disk_of(10, 10, 10, ((VOTER, 10),))
    state = State((first, *[None] * (MACHINES - 1)), 1 if size < LISTED else LISTED, newest=first)
    for at in range(1, size):
        state = settle(_with(state, at, False))[0]
    return settle(state)[0]


def _with(state: State, at: int, disk: Disk | bool | None) -> State:
    return state._replace(disks=(*state.disks[:at], disk, *state.disks[at + 1 :]))


def _earlier(disk: Disk | bool | None) -> Iterator[Disk]:
    """The disk after each entry since its member was added."""
    if isinstance(disk, Disk):
        added = next(at for at, (what, each) in enumerate(disk.log) if each == disk.own)
        for end in range(added + 1, len(disk.log) + 1):
            yield disk_of(disk.cluster, disk.identity, disk.own, disk.log[:end])


def events(state: State, past: tuple[State, ...]) -> Iterator[tuple[str, State]]:
    """All that can happen next; `past` are the earlier states."""
    yield "restart", state
    if None in state.disks:
        yield "grow", _with(state, state.disks.index(None), False)
    for at, disk in enumerate(state.disks):
        if disk is None:
            continue
        yield f"wipe {at}", _with(state, at, False)
        yield f"cut {at}", state._replace(cut=state.cut ^ {at})
        yield f"move {at}", state._replace(moved=state.moved | {at})
        yield f"shrink {at}", state._replace(leaving=state.leaving | {at})
        copies = (copy for each in (state, *past) for copy in _earlier(each.disks[at]))
        for copy in dict.fromkeys(copies):
            if copy is not disk:
                forgetful = state._replace(rolled_back=state.rolled_back | {copy.own})
                yield f"roll {at} back to {copy}", _with(forgetful, at, copy)


def check_service(state: State) -> None:
    """Without cuts a sound majority serves by itself, and any survivor after it is forced."""
    state, serving = settle(state._replace(cut=frozenset())) if state.cut else settle(state)
    newest, disks = state.newest, state.disks
    data = [at for at, disk in enumerate(disks) if isinstance(disk, Disk)]
    sound = [at for at in data if newest and disks[at].own in newest.voters - state.rolled_back]
    if newest and 2 * len(sound) > len(newest.voters) and (min(sound) < LISTED or not state.moved):
        assert serving >= set(sound), "a majority does not serve"
    for at in () if serving else data:
        _check_forced(at, disks[at], tuple(each and True for each in disks), state.expected)


@cache
def _check_forced(at: int, own: Disk, others: tuple[bool | None, ...], expected: int) -> None:
    removals = ((REMOVED, each) for each in own.members if each != own.own)
    forced = disk_of(own.cluster, 1, own.own, (*own.log, (VOTER, own.own), *removals))
    state, serving = settle(_with(State(others, expected, serial=1000), at, forced))
    if any(disk is not None for disk in state.disks[:LISTED]):
        on = {at for at, disk in enumerate(state.disks) if disk is not None}
        assert serving == on, "the others do not join the survivor"
        assert {state.disks[each].identity for each in on} == {1}, "they join another"


def explore(size: int, depth: int, part: int = 0, parts: int = 1) -> int:
    """Check all lives of so many events, or one part of them; returns the number of states."""
    seen: set[tuple[State, tuple[State, ...], int]] = set()

    def visit(state: State, past: tuple[State, ...], story: tuple[str, ...]) -> None:
        if (key := (state, past, len(story))) in seen:
            return
        seen.add(key)
        try:
            check_service(state)
            rested = settle(state)[0]
        except AssertionError as error:
            raise AssertionError(f"{error}: {size} members, {', '.join(story)}") from None
        if len(story) < depth:
            for name, after in events(rested, past):
                visit(after, (*past, rested), (*story, f"then {name}"))
            for name, after in events(state, past):
                if name > story[-1].removeprefix("then "):  # at one moment their order is no matter
                    visit(after, past, (*story, name))

    for each in (disk_of, settle, _decide, _check_forced):
        each.cache_clear()
    start = grown(size)
    for name, state in list(events(start, ()))[part::parts]:
        visit(state, (start,), (name,))
    return len(seen)
