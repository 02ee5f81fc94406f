"""The keys of a queue, and what they hold. No I/O.

Besides its payload, each job has one small key, its *marker*, whose folder shows the job's state. A
change of state *moves* the marker: one Txn deletes it and puts it into another folder.

| key under `NAME#/` | holds                                                          |
| ------------------ | -------------------------------------------------------------- |
| `job/ID`           | the payload                                                    |
| `ready/ID`         | the marker of a job that waits; the first is the next job      |
| `run/WORKER/ID`    | the marker of a job that this worker has                       |
| `due/TIME/ID`      | the marker of a job that is delayed until TIME                 |
| `delay/ID`         | that TIME, so that `due/TIME/ID` can be found from the ID      |
| `failed/ID`        | a dead letter: a line of JSON about the failure, then payload  |
| `worker/WORKER`    | the worker's host, process ID and concurrency; has its lease   |
| `name/NAME`        | the ID of the job or dead letter that has this name            |
| `result/ID`        | what the job's handler has returned, with a time to live       |

An ID is a priority in five digits, a slash, a TIME, and 15 random digits. A TIME is 19 digits of
Unix nanoseconds.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from pykvd.common.etcd.queue_keys import DUE, FOLDER, READY, RUN, WORKER

if TYPE_CHECKING:
    from pykvd.client.values import KeyValue

FORMAT: Final = 2
"""The number of the format of the JSON in markers, dead letters and workers' keys.

Format 2 only adds fields, which 0.16.0 ignores. A dead letter of format 1 has not kept its name.
"""
CANCELLED: Final = "cancelled"
TIMED_OUT: Final = "timed out"
MAX_PRIORITY: Final = 65_535
NANOSECONDS: Final = 10**9
PRIORITY_BYTES: Final = len(b"00000/")
_TIME_DIGITS: Final = 19
_NUMBER_END: Final = 2**63 - 1
_ID: Final = re.compile(rb"\d{5}/\d{34}")


class Keys:
    """The prefixes of the queue with this name."""

    def __init__(self, name: bytes) -> None:
        self.base = base = name + FOLDER
        self.job = base + b"job/"
        self.ready = base + READY
        self.run = base + RUN
        self.due = base + DUE
        self.delay = base + b"delay/"
        self.failed = base + b"failed/"
        self.worker = base + WORKER
        self.name = base + b"name/"
        self.result = base + b"result/"

    def id_of(self, key: bytes) -> bytes | None:
        """The ID in the key of a job or of a dead letter; None for any other key."""
        return id_in(key, self.job) or id_in(key, self.failed)

    def due_at(self, time: int, job_id: bytes = b"") -> bytes:
        """The key of the marker of a job that is delayed until `time`."""
        return b"%b%b/%b" % (self.due, time_text(time), job_id)

    def run_of(self, worker_key: bytes) -> bytes:
        """The prefix `run/WORKER/` of the markers of the jobs that a worker is running."""
        return self.run + worker_key.removeprefix(self.worker) + b"/"

    def worker_of(self, run_marker: bytes) -> bytes:
        """The key `worker/WORKER` that belongs to the marker `run/WORKER/ID`."""
        return self.worker + run_marker.removeprefix(self.run).partition(b"/")[0]

    def marker(self, pair: KeyValue) -> Marker:
        """Interpret a key under `ready/`, `run/` or `due/`."""
        place = pair.key[len(self.base) :]
        job_id = place.split(b"/", 1 if place.startswith(READY) else 2)[-1]
        return Marker(pair.key, job_id, pair.mod_revision, Record.decode(pair.value))

    def waiting(self, job_id: bytes, record: Record, due: int = 0) -> list[tuple[bytes, bytes]]:
        """The keys and values that make a job ready, or delayed until the time `due`."""
        if record.awaits:
            record = record._replace(awaits=None, taken=0)
        if not due:
            return [(self.ready + job_id, record.encode())]
        return [(self.due_at(due, job_id), record.encode()), (self.delay + job_id, time_text(due))]


class Record(NamedTuple):
    """The fields in a marker's value; that value is empty for a new job put without `name=`."""

    attempts: int = 0
    """The attempts that are used up, not counting one that is running."""
    unlimited: int = 0
    """How often the job has failed in `claim(attempts=None)` blocks, which set no limit.

    These failures are not in `attempts`, so they do not count against another worker's limit.
    """
    name: bytes | None = None
    old_key: bytes | None = None
    """If 0.15.0 or earlier stored the job, under the key `NAME/ITEM`, that ITEM; see `old_jobs`."""
    since: int = 0
    """When the job became ready, in Unix nanoseconds; 0 means the TIME in its ID."""
    revised: int = 0
    """If `put_back` has given the job another value or its name, the dead letter's revision."""
    error: str | None = None
    """The error of a job that has failed for good, but whose dead letter has not fitted yet."""
    has_succeeded: bool = False
    """With `error`: whether only the job's result could not be stored."""
    awaits: str | None = None
    """CANCELLED or TIMED_OUT, if the marker stays only to keep the name until a handler ends."""
    taken: int = 0
    """With `awaits`: the revision of the take, which the marker's own revision no longer is."""

    def encode(self) -> bytes:
        """The marker's value."""
        return b"" if self == NEW else encode_fields(self._asdict())

    @classmethod
    def decode(cls, value: bytes) -> Record:
        """Read a marker's value; one that is damaged counts as that of a new job."""
        if not value:
            return NEW
        found = decode_fields(value)
        return cls(
            number_in(found, "attempts"),
            number_in(found, "unlimited"),
            bytes_in(found, "name"),
            bytes_in(found, "old_key"),
            number_in(found, "since"),
            number_in(found, "revised"),
            text_in(found, "error"),
            found.get("has_succeeded") is True,
            text_in(found, "awaits"),
            number_in(found, "taken"),
        )


NEW: Final = Record()


class Marker(NamedTuple):
    """A job's marker, as it was read or written."""

    key: bytes
    job_id: bytes
    revision: int
    """The marker's `mod_revision`; a Txn that moves the marker requires it to be unchanged."""
    record: Record

    @property
    def taken(self) -> int:
        """The revision at which a worker took the job; it identifies the attempt."""
        return self.record.taken or self.revision

    def awaiting(self, reason: str) -> tuple[bytes, bytes]:
        """The key and the new value of a running job's marker, once only its name is kept."""
        return self.key, self.record._replace(awaits=reason, taken=self.taken).encode()


def encode_fields(fields: dict[str, Any]) -> bytes:
    """One line of JSON with the format's number, and the fields that are not empty."""
    texts = {
        name: value.decode(errors="surrogateescape") if isinstance(value, bytes) else value
        for name, value in fields.items()
        if value
    }
    return json.dumps({"format": FORMAT, **texts}, separators=(",", ":")).encode()


def decode_fields(data: bytes) -> dict[str, object]:
    """Decode the output of `encode_fields`; an empty dict if `data` is not a JSON object."""
    try:
        found = json.loads(data)
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}


def number_in(fields: dict[str, object], name: str) -> int:
    """A numeric field; 0 if it is missing or damaged."""
    value = fields.get(name)
    return value if type(value) is int and 0 <= value < _NUMBER_END else 0


def text_in(fields: dict[str, object], name: str) -> str | None:
    """A field of text; None if it is missing."""
    return value if isinstance(value := fields.get(name), str) else None


def bytes_in(fields: dict[str, object], name: str) -> bytes | None:
    """A field that was passed to `encode_fields` as bytes; None if it is missing."""
    try:
        return (text_in(fields, name) or "").encode(errors="surrogateescape") or None
    except UnicodeEncodeError:
        return None


def time_text(time: int) -> bytes:
    """Format Unix nanoseconds as the 19 digits of a TIME."""
    return b"%0*d" % (_TIME_DIGITS, min(time, 10**_TIME_DIGITS - 1))


def time_in(text: bytes) -> int:
    """The TIME at the start of `text`; 0 if there is none."""
    digits = text[:_TIME_DIGITS]
    return int(digits) if digits.isdigit() else 0


def priority_text(priority: int) -> bytes:
    """The beginning of the IDs with this priority."""
    return b"%05d/" % priority


def id_in(key: bytes, prefix: bytes) -> bytes | None:
    """The ID in a key that consists of `prefix` and an ID; else None."""
    is_id = key.startswith(prefix) and _ID.fullmatch(key, len(prefix))
    return key[len(prefix) :] if is_id else None
