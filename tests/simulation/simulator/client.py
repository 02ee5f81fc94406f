"""A client: asks members for things, one after the other, and keeps the history of it."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from pykvd.common.etcd.errors import Code, Failure
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.auth_model import ROOT
from tests.simulation.simulator.call import ClientCall, CursedCall, StreamCall
from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.operation import METHODS, SERVED, WRITES, Method, Operation, Outcome

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

BACKOFF_SECONDS = 0.025
CURSE_TOUCHES = 8
"""A server uses a call about so often, from the check of its rights to the answer."""
CONTEXT_ERRORS = {Code.DEADLINE_EXCEEDED, Code.CANCELLED}
REPEATABLE = {
    Method.RANGE,
    Method.GRANT,
    Method.REVOKE,
    Method.KEEP_ALIVE,
    Method.ALARM,
    Method.MOVE_LEADER,
}
"""Methods that etcd's Go client sends again when a member is unavailable."""
UNKNOWN_OUTCOMES = {Code.UNAVAILABLE, Code.UNKNOWN}
"""Codes of failures after which a write may have happened."""
BAD_TOKENS = {Failure.INVALID_TOKEN.text, Failure.USER_EMPTY.text}
"""Who hears this has to log in first."""
REFUSED_CONNECTION = "connection refused"
LOST_CONNECTION = "error reading from server: EOF"
PASSWORDS = ("p0", "p1")
"""The only ones there are."""


class Client:
    """One operation at a time, of `user` if it is logged in; what comes next is a subclass's."""

    def __init__(self, world: World, number: int, user: str = "") -> None:
        self._world = world
        self._rng = world.rng_for(f"client {number}")
        self._number = number
        self.user = user
        self.token = ""
        self._calls: dict[int, tuple[Process, ClientCall]] = {}

    def _next(self) -> None:
        """Do something; called when the last operation has ended."""

    def _learn(self, operation: Operation) -> None:
        """An operation was answered."""

    def _maybe(self, probability: float) -> bool:
        return self._rng.random() < probability

    def needs_token(self) -> bool:
        """Whether nothing can be done without logging in."""
        return not self.token and self._world.checks.commands.auth[-1].enabled

    def log_in(self) -> None:
        """Get a token, if the password is right."""
        likely = self.user == ROOT or self._maybe(0.8)
        password = PASSWORDS[0] if likely else self._rng.choice(PASSWORDS)
        self._start(Method.AUTHENTICATE, rpc.AuthenticateRequest(name=self.user, password=password))

    def _start(self, method: Method, request: Any) -> None:
        self.start(self._choose_member(), method, request)

    def start(self, process: Process, method: Method, request: Any) -> Operation:
        """Have a member do something; the operation tells what came of it."""
        world = self._world
        operation = Operation(
            world.take_number(),
            self._number,
            process.id,
            method,
            request,
            world.scheduler.now,
            self.user if self.token else "",
        )
        world.history.append(operation)
        patience = self._patience()
        operation.deadline = world.scheduler.now + patience
        self._send(operation, process)
        world.scheduler.after(patience, lambda: self._timed_out(operation))
        return operation

    def _patience(self) -> float:
        """The deadline of the next operation, in seconds."""
        return self._rng.choice(self._world.plan.patience)

    def _send(self, operation: Operation, process: Process) -> None:
        world = self._world
        world.note("%s -> m%d", operation, process.id)
        operation.member, operation.pinned, operation.sent = process.id, 0.0, world.scheduler.now

        def answered(*answer: Any) -> None:
            world.scheduler.after(self._delay(), lambda: self._answered(operation, *answer))

        streams = operation.method is Method.RANGE_STREAM
        call = StreamCall(answered, self.token, self._slow) if streams else None
        call = call or ClientCall(answered, self.token)
        call.peer = f"10.0.0.1:{self._number}"
        call.timeout = operation.deadline - world.scheduler.now
        self._calls[operation.number] = process, call
        seen: Any = call
        if self._maybe(world.plan.curses) and not world.healed:
            seen = CursedCall(call, self._rng.randint(1, CURSE_TOUCHES))
        world.scheduler.after(self._delay(), lambda: _arrive(operation, process, call, seen))

    def _slow(self) -> float:
        """How long this client takes to read a message."""
        return self._rng.choice((0.0, 0.0, 0.01, 0.5, 4.0))

    def _choose_member(self) -> Process:
        """Any; clients mostly go on to the next where they are refused."""
        members = list(self._world.members.values())
        self._rng.shuffle(members)
        good = (each for each in members if each.serves_all or self._maybe(0.05))
        return next(good, members[0])

    def _delay(self) -> float:
        conditions = self._world.network.conditions
        return conditions.delay + self._rng.random() * conditions.jitter

    def _answered(self, operation: Operation, code: int, text: str, message: bytes) -> None:
        if operation.returned <= self._world.scheduler.now:
            return
        if self._repeats(operation, code, text):
            self._repeat(operation)
            return
        operation.error = text
        if code == Code.OK:
            operation.outcome = Outcome.ANSWERED
            operation.response = METHODS[operation.method].response.FromString(message)
            if operation.method is Method.AUTHENTICATE:
                self.token = operation.response.token
            self._learn(operation)
        elif text in BAD_TOKENS:
            self.token = ""
        if code not in UNKNOWN_OUTCOMES and code != Code.OK and not operation.doubtful:
            operation.outcome = Outcome.REFUSED
        self._end(operation)

    def _repeats(self, operation: Operation, code: int, text: str) -> bool:
        """Whether etcd's Go client sends a call again (clientv3/retry_interceptor.go, retry.go)."""
        if code in CONTEXT_ERRORS:
            # Its own deadline has not passed: it takes this for an attempt that had no effect.
            # Now and then the client leaves it at that, so that a single effect is noticed, too.
            return operation.method not in WRITES or self._maybe(0.5)
        if text == Failure.LEARNER.text:
            return True
        if code == Code.UNAVAILABLE:
            operation.doubtful = True
            return operation.method in REPEATABLE
        return False

    def _repeat(self, operation: Operation) -> None:
        """Send it to another member, after a pause where a majority has refused it."""
        world = self._world
        operation.repeated += 1
        world.count(f"{operation.method.value} repeated")
        quorum = len(world.members) // 2 + 1
        delay = 0.0 if operation.repeated % quorum else BACKOFF_SECONDS

        def again() -> None:
            if operation.returned > world.scheduler.now:
                self._send(operation, self._choose_member())

        world.scheduler.after(delay, again)

    def disconnected(self, process: Process) -> None:
        """A member is gone: calls that it has not answered fail."""
        for asked, call in list(self._calls.values()):
            if asked is process:
                call.fail(Code.UNAVAILABLE, LOST_CONNECTION)

    def _timed_out(self, operation: Operation) -> None:
        if operation.returned <= self._world.scheduler.now:
            return
        process, call = self._calls[operation.number]
        self._world.scheduler.after(self._delay(), lambda: _leave(operation, process, call))
        operation.error = "timed out"
        self._end(operation)

    def _end(self, operation: Operation) -> None:
        world = self._world
        operation.returned = world.scheduler.now
        del self._calls[operation.number]
        world.count(f"{operation.method.value} {operation.outcome.value}")
        revision = operation.header_revision if operation.response else 0
        words = operation.error or f"at revision {revision}"
        world.note("c%d #%d %s %s", self._number, operation.number, operation.outcome.value, words)
        self._next()


def _arrive(operation: Operation, process: Process, call: ClientCall, seen: Any) -> None:
    """The request reaches the member, which sees of the call what it is given."""
    if not process.serving:
        call.fail(Code.ABORTED, REFUSED_CONNECTION)
        return
    operation.life = process.life

    def work() -> None:
        SERVED.set(operation)
        process.offered.serve(operation, seen)

    def serve() -> None:
        copy_context().run(work)
        process.loop.call_later(call.timeout, expire)

    def expire() -> None:
        # By a fast clock this is before the client's own deadline.
        if not call.done:
            _note_leaving(operation, process)
            call.expire(*process.offered.overdue(operation.method))

    process.loop.run(serve)


def _note_leaving(operation: Operation, process: Process) -> None:
    operation.left = process.id, right_time(process.world.scheduler.now)


def _leave(operation: Operation, process: Process, call: ClientCall) -> None:
    """The member learns that the client has given up."""
    if process.running and operation.life == process.life and not call.done:

        def end() -> None:
            _note_leaving(operation, process)
            call.give_up()

        process.loop.run(end)
