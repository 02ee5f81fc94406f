"""Makes dead letters jobs again, under their old keys.

A name has one dead letter, which the key `name/NAME` leads to. But 0.16.0 freed the name of a dead
letter, and so may have stored several letters for a name. Only the newest of those may run again.
"""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.queues import dead_letters, layout
from pykvd.client.queues.producing import read_name
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import batches
from pykvd.client.txn import Draft, delete, get, mod_revision, put, version
from pykvd.client.values import DeadLetter, KeyValue

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.producing import Name
    from pykvd.client.queues.queue import Queue

INDEX_S: Final = 10.0
"""Seconds for which a client relies on its list of the dead letters that have not kept a name."""


@dataclass(frozen=True)
class Retried:
    """What retrying a dead letter has done; true if a job was made."""

    is_job: bool = False
    dropped: int = 0
    """How many dead letters were deleted, because their name has a newer value."""
    was_skipped: bool = False
    """Whether the dead letter stays, because its handler had succeeded."""

    def __bool__(self) -> bool:
        return self.is_job


@dataclass
class _Index:
    """The keys of the dead letters that have not kept their names, as of a revision."""

    by_name: defaultdict[bytes, set[bytes]] = field(default_factory=lambda: defaultdict(set))
    revision: int = 0
    until: float = -math.inf


@lru_cache(maxsize=1024)
def _index(*_client_and_queue: object) -> _Index:
    return _Index()


def put_back(queue: Queue, letter: object) -> Plan[bool]:
    """Retry a dead letter of `failed()`; TypeError or ValueError if it is not this queue's."""
    if not isinstance(letter, KeyValue):
        raise TypeError(f"item: expected one of failed(), got {type(letter).__name__}")
    if not layout.id_in(letter.key, queue.keys.failed):
        raise ValueError(f"item: {quoted(letter.key)} is not a dead letter of this queue")
    payload = letter.value if isinstance(letter, DeadLetter) else None
    done = yield from retry(queue, letter.key, payload, revision=letter.mod_revision)
    if done.dropped:
        text = "retrying %s has dropped dead letters whose name has a newer value: %d"
        jobs_logger().warning(text, quoted(letter.key), done.dropped)
    return done.is_job


def retry(
    queue: Queue,
    key: bytes,
    payload: bytes | None = None,
    *,
    revision: int = 0,
    skips_succeeded: bool = False,
    series: bytes = b"",
) -> Plan[Retried]:
    """Make a dead letter a job again, or the newest letter of its name; drop the older ones.

    `payload` replaces the letter's value. Nothing changes if the letter is gone, or if `revision`
    is given and is not its `mod_revision`, as after the job has failed again.

    Retrying a letter with a name reads all dead letters, but only once for each client. Calls with
    the same `series` count as one client's; the console has a new client for each request.
    """
    index = _index(series or queue.engine.writers, prefix_of(queue.engine) + queue.keys.base)
    plan = _retry(queue, key, payload, revision, index, skips_succeeded=skips_succeeded)
    return queue.explained(plan)


def _retry(
    queue: Queue,
    key: bytes,
    payload: bytes | None,
    revision: int,
    index: _Index,
    *,
    skips_succeeded: bool,
) -> Plan[Retried]:
    deadline = queue.engine.deadline(None)
    dropped = 0
    while layout.id_in(key, queue.keys.failed):
        (found,) = yield from queue.read(get(key), deadline=deadline)
        if not found or revision not in {0, found[0].mod_revision}:
            break
        name = None
        newest: KeyValue | None = found[0]
        older: list[KeyValue] = []
        if name_text := dead_letters.record_of(found[0]).name:
            name = yield from read_name(queue, name_text, deadline)
            newest, older = yield from _by_age(queue, found[0], name_text, name, index)
        # Drop the older letters first: without the newest one, nothing shows that they are older.
        drops = [_unchanged(each).then(delete(each.key)) for each in older]
        dropped += (yield from queue.commit_moves(drops, deadline)).count(True)
        if newest is None:
            break
        is_asked_for = newest.key == key
        if dead_letters.decode(newest).has_succeeded and (skips_succeeded or not is_asked_for):
            return Retried(dropped=dropped, was_skipped=is_asked_for)
        draft = yield from _reviving(queue, newest, payload if is_asked_for else None, name)
        if (yield from queue.commit(draft, deadline)):
            return Retried(is_job=True, dropped=dropped)
        if queue.engine.clock() >= deadline:
            raise errors.DeadlineExceeded("others have kept changing the dead letter")
    return Retried(dropped=dropped)


def _unchanged(letter: KeyValue) -> Draft:
    return Draft().when(mod_revision(letter.key) == letter.mod_revision)


def _by_age(
    queue: Queue, letter: KeyValue, text: bytes, name: Name, index: _Index
) -> Plan[tuple[KeyValue | None, list[KeyValue]]]:
    """Return a name's newest dead letter, or None if a job is newer; and the older letters."""
    if letter.mod_revision > index.revision or queue.engine.clock() >= index.until:
        pages = dead_letters.Pages(queue, since=index.revision)
        while pages.has_more:
            for pair in (yield from pages.next_pairs()):
                if (its := dead_letters.record_of(pair).name) and dead_letters.failed_at(pair):
                    index.by_name[its].add(pair.key)
        index.revision = pages.revision
        index.until = queue.engine.clock() + INDEX_S
    holder = queue.keys.failed + name.job_id
    keys = sorted({letter.key, holder, *index.by_name.get(text, ())})
    letters = [each for each in (yield from batches.read(queue.engine, keys, 0, None)) if each]
    letters.sort(key=lambda each: (each.key == holder, dead_letters.failed_at(each)))
    is_held = name.has_job or (name.running and holder not in {each.key for each in letters})
    if is_held or not letters:
        return None, letters
    return letters[-1], letters[:-1]


def _reviving(
    queue: Queue, letter: KeyValue, payload: bytes | None, name: Name | None
) -> Plan[Draft]:
    keys = queue.keys
    job_id = letter.key.removeprefix(keys.failed)
    stored = dead_letters.decode(letter).value
    has_new_value = payload is not None and payload != stored
    is_revised = has_new_value or bool(name and name.job_id != job_id)
    record = dead_letters.record_of(letter)._replace(since=(yield from queue.now()))
    if is_revised:
        record = record._replace(revised=letter.mod_revision)
    draft = _unchanged(letter).then(delete(letter.key))
    if (yield from queue.read(get(keys.job + job_id, keys_only=True)))[0]:
        return draft  # a tool such as `undo` has brought the job back already
    draft.when(version(keys.job + job_id) == 0)
    draft.then(put(keys.job + job_id, stored if payload is None else payload))
    if name and record.name:
        draft.when(mod_revision(keys.name + record.name) == name.revision)
        if is_revised:
            draft.then(put(keys.name + record.name, job_id))
        if name.running:  # the ending of that attempt will make the job ready
            return draft.when(mod_revision(name.running.key) == name.running.revision)
    return draft.then(put(keys.ready + job_id, record.encode()))
