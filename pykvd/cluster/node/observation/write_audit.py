"""`--audit-log writes`: a line for each change of a key, on every member that applies it.

The member that was asked may die before it applies its own entry, so all members write the lines.
Only the member that was asked knows the client's address, which the Raft log does not have. A *long
write* changes so many keys that its lines are written over several loop iterations.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import islice
from typing import NamedTuple

from pykvd.cluster.node.observation.audit import STALLED_S, Audit, when_logged
from pykvd.cluster.node.responder import IGNORED, UNDELIVERED, Responder, refuse
from pykvd.cluster.node.write.proposal import Proposal
from pykvd.common import memory
from pykvd.common.etcd.errors import Code, Failure
from pykvd.common.logs import background, get_logger
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import Identity, name_of
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.mvcc.store import Events, Store

#: The number of audit lines that a write of many keys logs in one iteration of the event loop.
LINES_AT_ONCE = 100
#: At most this many writes of many keys may have audit lines outstanding; beyond that, applying
#: waits for the lines.
OUTSTANDING_MAX = 8
#: While the log output is more than this many seconds behind, a write of many keys pauses this long
#: between its portions of audit lines, unless the output is stalled.
PAUSE_S = 0.05

_log = get_logger("node")


class ChangeCause(NamedTuple):
    """The command that is being applied, its caller, and its proposal if a client waits here."""

    command: Command
    caller: Identity | None
    proposal: Proposal | None


class _DelayedResponse:
    """A responder that delays a write's response until its audit lines are written."""

    done = False

    def __init__(self, responder: Responder) -> None:
        self._responder = responder
        self._response: bytes | None = None

    def reply(self, message: bytes) -> None:
        """Keep the response until `release`, or pass it on if that has been called."""
        self._response = message
        if self.done:
            self._responder.reply(message)

    def fail(self, code: int, message: str) -> None:
        """Pass an error on to the client at once, without waiting for audit lines."""
        refuse(self._responder, code, message)

    def release(self) -> None:
        """Send the delayed response, now that the write's audit lines are written."""
        self.done = True
        if self._response is None:
            return
        try:
            self.reply(self._response)
        except Exception:  # noqa: BLE001 - the other calls must still be answered
            self.fail(Code.UNKNOWN, memory.explain(_log, "could not answer a write", UNDELIVERED))


class _LongWrite(_DelayedResponse):
    """The audit lines still to be logged for a write of many keys, and its delayed response."""

    def __init__(self, lines: Iterator[None], responder: Responder) -> None:
        super().__init__(responder)
        self.lines = lines
        self.resources = ExitStack()

    def end(self) -> None:
        """Unpin the write's revision, and respond once its last audit line is written."""
        self.resources.close()
        when_logged(self.release)


def _release(responses: list[_DelayedResponse]) -> None:
    for each in responses:
        each.release()


class WriteAudit:
    """Writes an audit line for each key that a batch changes, before its callers get responses.

    The lines of a long write are written beside later entries, so that only its own client waits.
    """

    def __init__(self, audit: Audit, store: Store, member_name: Callable[[int], str]) -> None:
        self._audit = audit
        self._store = store
        self._member_name = member_name
        self._loop = asyncio.get_running_loop()
        #: The command to which key changes are attributed; `Batches` sets it before each command.
        self.cause = ChangeCause(Command.PUT, None, None)
        self._changes: list[tuple[ChangeCause, int, Events]] = []
        self._long: deque[_LongWrite] = deque()
        self._continuing = False

    def changed(self, revision: int, events: Events) -> None:
        """Collect the key changes of one revision, to be logged when their batch is applied."""
        self._changes.append((self.cause, revision, events))

    def retried(self) -> None:
        """Delay the response of a retried write until the audit lines so far are written.

        The response may be that of an earlier attempt, whose lines still wait.
        """
        self.changed(0, [])

    def applied(self, origin: int) -> Iterator[None]:
        """Log the key changes of an applied batch that member `origin` proposed; yields to pause.

        The lines of a long write are only begun here.
        """
        changes, self._changes = self._changes, []
        delayed: list[_DelayedResponse] = []
        for (command, caller, proposal), revision, events in changes:
            fields = {
                "method": command.name.lower(),
                "user": name_of(caller),
                "peer": proposal.peer if proposal else "",
                "member": self._member_name(origin),
            }
            lines = self._lines(fields, revision, events)
            if isinstance(events, list):
                yield from lines
                if proposal and proposal.responder is not IGNORED:
                    delayed.append(_DelayedResponse(proposal.responder))
                    proposal.responder = delayed[-1]
                continue
            self._audit.writes_many(revision, **fields)
            write = _LongWrite(lines, proposal.responder if proposal else IGNORED)
            write.resources.enter_context(self._store.pinning(revision - 1))
            if proposal:
                proposal.responder = write
            self._long.append(write)
            self._continue_soon()
            while len(self._long) > OUTSTANDING_MAX:
                self._write_some()
                yield
        if delayed:
            when_logged(partial(_release, delayed))

    def _lines(self, fields: dict[str, str], revision: int, events: Events) -> Iterator[None]:
        for event in events:
            action = "delete" if event.record_id & TOMBSTONE else "put"
            self._audit.wrote(action, event.key, revision, **fields)
            yield

    def _continue_soon(self) -> None:
        if self._long and not self._continuing:
            self._continuing = True
            if PAUSE_S < background.delay() < STALLED_S:
                self._loop.call_later(PAUSE_S, self._continue)
            else:
                self._loop.call_soon(self._continue)

    def _continue(self) -> None:
        self._continuing = False
        # Schedule the next call of this method before writing audit lines. Otherwise an exception
        # from an unreadable record would end the writing, and the client would never get its
        # response.
        self._continue_soon()
        if self._long:
            self._write_some()

    def _write_some(self) -> None:
        if len(list(islice(self._long[0].lines, LINES_AT_ONCE))) < LINES_AT_ONCE:
            self._long.popleft().end()

    def finish(self) -> None:
        """Write all outstanding audit lines now, before the store is closed or replaced."""
        while self._long:
            self._write_some()

    def stop(self) -> None:
        """Drop the outstanding audit lines, and tell their callers that the outcome is unknown."""
        while self._long:
            self._long.popleft().fail(Failure.STOPPED.code, Failure.STOPPED.text)

    def skipped(self, seen: int) -> None:
        """Log that the revisions after `seen` have no audit lines, as they came in a snapshot."""
        if self._store.revision > seen:
            self._audit.gap(seen + 1, self._store.revision)
