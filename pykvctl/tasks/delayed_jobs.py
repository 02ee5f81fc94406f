"""Names the delayed items of queues that a command frees early, because it cannot write a delay."""

from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from pykvctl.connection.client import Client, seconds
from pykvctl.connection.ranges import key_range
from pykvctl.errors import RequestError
from pykvctl.session import Session
from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.namespace import Namespace
from pykvd.client.history import delays
from pykvd.client.services.recipe_keys import queue_of
from pykvd.common.etcd.methods import TIMELINE_DELETED, Method
from pykvd.common.etcd.queue_keys import DELAYS
from pykvd.common.gotext.quoting import quote
from pykvd.pb import pykvd_pb2 as pb

_DELETED = Method(TIMELINE_DELETED, pb.DeletedRequest, pb.DeletedResponse, repeatable=True)


def warn_of_freed(session: Session, keys: Iterable[bytes], *, dry_run: bool) -> None:
    """Warn of each queue job that is written back without its delay, and so can run at once."""
    verb = "would be" if dry_run else "is"
    for key in sorted(keys):
        session.streams.error_line(f"Warning: the delayed job {quote(key)} {verb} free at once")


def delayed_at(
    client: Client, items: Collection[bytes], revision: int, timeout_s: float
) -> set[bytes]:
    """Return the given queue items that have a delay at a revision; 0 is the newest revision."""
    return client.run(delays.delayed(client.engine, items, revision, seconds(timeout_s)))


def deleted_while_delayed(client: Client, items: Collection[bytes], timeout_s: float) -> set[bytes]:
    """Return the queue items that were deleted in one revision with the key that delayed them.

    Only pykvd can tell; with another server the result is empty.
    """
    places = [prefix for prefix in delays.bookkeeping_prefixes_of(items) if DELAYS in prefix]
    delay_keys = chain.from_iterable(_deleted(client, prefix, timeout_s) for prefix in places)
    ends = {each.key.replace(DELAYS, b"", 1): each.revision for each in delay_keys}
    queues = {queue_of(key) for key in items if key in ends}
    gone = chain.from_iterable(_deleted(client, queue, timeout_s) for queue in queues)
    return {item.key for item in gone if ends.get(item.key) == item.revision}.intersection(items)


def _deleted(client: Client, prefix: bytes, timeout_s: float) -> Iterator[pb.DeletedKey]:
    key, end = key_range(prefix, prefix=True)
    request = pb.DeletedRequest(key=key, range_end=end)
    namespace = Namespace(prefix_of(client.engine))
    namespace.enter_range(request)
    while request.key:
        try:
            response = client.unary(_DELETED, request, timeout_s, may_refuse=True)
        except RequestError as error:
            if error.is_a(errors.Unimplemented, errors.PermissionDenied):
                return
            raise
        namespace.leave(response.keys)
        yield from response.keys
        request.key = response.next
