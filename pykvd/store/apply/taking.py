"""Works out what a *take* changes: a queue worker's write that ends jobs and claims new ones.

`Take` in protos/writes.proto describes the request. A job has a payload, under the prefix `jobs`,
and one marker (`client/queues/layout.py`), under the prefix `ready` or `running`. The
request's Txn gives only these three prefixes, as the keys of its first operations, and this module
finds the jobs' keys in the store. All members must compute the same result, so a release that
computes another result may do so only at a new feature level (`common/levels.py`).
"""

from typing import Final, NamedTuple

from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.protowire import RESPONSE_RANGE
from pykvd.pb.writes_pb2 import Take
from pykvd.store.apply.permissions import Caller
from pykvd.store.auth.store import AuthStore
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp, RangeOp, TakeOp, TxnOp
from pykvd.store.mvcc.reads import encode_totals, op_header, op_prefix
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.store import Store

#: The most jobs that one take may end, and the most that it may claim.
JOBS_MAX: Final = 256
#: The most comparisons in a take's Txn. They must be few, because other requests wait while they
#: are evaluated.
COMPARISONS_MAX: Final = 8
#: A take claims no further job if the keys and values that it reads and writes would then exceed
#: this many bytes. It always claims the first job, however large.
BYTES_MAX: Final = 512 << 10


class Template(NamedTuple):
    """The success branch of a take: three prefixes, and the ordinary operations after them."""

    ready: bytes
    jobs: bytes
    #: The prefix of the running jobs' markers; empty if the take deletes the jobs that it claims.
    running: bytes
    rest: list[Op]

    @property
    def prefixes(self) -> list[bytes]:
        """The prefixes under which the take changes jobs and their markers."""
        return [each for each in (self.ready, self.jobs, self.running) if each]


def template_of(request: TxnOp) -> Template | None:
    """Split a take's success branch into its prefixes and the other operations.

    Returns None if the branch does not begin with the operations that carry the prefixes.
    """
    match request.success:
        case [DeleteOp() as ready, RangeOp() as jobs, PutOp() as running, *rest]:
            return Template(ready.key, jobs.key, running.key, rest)
        case [DeleteOp() as ready, DeleteOp() as deleted, *rest]:
            return Template(ready.key, deleted.key, b"", rest)
    return None


def is_valid(template: Template, request: TxnOp, take: Take) -> bool:
    """Whether a take is within its limits, and can change no key twice."""
    if max(take.count, len(take.finished)) > JOBS_MAX:
        return False
    if len(request.compare) > COMPARISONS_MAX or any(each.range_end for each in request.compare):
        return False
    # No prefix may begin with another. If one does, then so do two that are neighbours in sorted
    # order, so it is enough to compare neighbours.
    prefixes = sorted(template.prefixes)
    if any(map(bytes.startswith, prefixes[1:], prefixes)):
        return False
    for op in request.success:
        if op is None or isinstance(op, TxnOp) or (isinstance(op, DeleteOp) and op.range_end):
            return False
    written = (op.key for op in template.rest if isinstance(op, PutOp | DeleteOp))
    return not any(key.startswith(tuple(prefixes)) for key in written)


def finished_bytes(template: Template, take: Take) -> int:
    """The total bytes of the keys that the take deletes for the jobs in `take.finished`."""
    prefixes = len(template.jobs) + len(template.running)
    return len(take.finished) * prefixes + 2 * sum(map(len, take.finished))


def check_prefixes(auth: AuthStore, caller: Caller, template: Template) -> None:
    """Raise unless the caller may access all keys under the take's prefixes.

    If only the keys of the jobs found were checked, a refusal would reveal that such keys exist.
    """
    for prefix in (template.ready, template.jobs):
        auth.check_read(caller, prefix, prefix_end(prefix))
    for prefix in template.prefixes:
        auth.check_write(caller, prefix, prefix_end(prefix))


def completed(store: Store, template: Template, take: Take) -> TakeOp:
    """Return the changes that a take makes in the store's present state, and its response."""
    ready, jobs, running, rest = template
    live = store.index.live
    ended = (prefix + job_id for prefix in (jobs, running) if prefix for job_id in take.finished)
    deleted = dict.fromkeys(key for key in ended if key in live)
    end = ready + take.before if take.before else prefix_end(ready)
    markers, unread = store.index.first_keys(ready, end, take.count or 1)
    has_more = unread is not None or len(markers) > take.count
    moves: list[Op] = []
    marker_records: list[bytes] = []
    job_records: list[bytes] = []
    size = 0
    for marker in markers[: take.count]:
        job_id = marker[len(ready) :]
        job = jobs + job_id
        marker_record = store.get(marker) or b""
        job_record = None if job in deleted else store.get(job)
        added = 2 * len(marker_record) + len(running) + len(job_record or b"")
        if size and size + added > BYTES_MAX:
            has_more = True
            break
        size += added
        deleted[marker] = None
        if job_record is None:
            continue
        marker_records.append(marker_record)
        job_records.append(job_record)
        if running:
            value = parse(marker_record).value
            moves.append(PutOp(running + job_id, value, 0, False, False, False))
        else:
            deleted[job] = None
    header = op_header(store.revision + 1 if deleted else store.revision)
    response = _range_response(header, marker_records, has_more=has_more)
    response += _range_response(header, job_records, has_more=False)
    return TakeOp(list(deleted), moves, rest, response)


def _range_response(header: bytes, records: list[bytes], *, has_more: bool) -> bytes:
    body = b"".join([header, *records, encode_totals(has_more, len(records))])
    return op_prefix(RESPONSE_RANGE, len(body)) + body
