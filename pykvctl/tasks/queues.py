"""Runs the library's plans for a queue, with the timeouts, errors and hints of a command."""

from collections.abc import Iterator
from contextlib import suppress
from typing import TypeVar

from pykvctl.connection.client import NANOSECOND, seconds
from pykvctl.errors import CommandError, RequestError
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvd.client.core.steps import Plan
from pykvd.client.core.view import in_namespace
from pykvd.client.errors import PermissionDenied
from pykvd.client.recipes import inspection
from pykvd.client.recipes.queue import Queue
from pykvd.client.values import DeadLetter, KeyValue, QueueCounts
from pykvd.common.etcd.methods import RANGE, TXN
from pykvd.common.gotext.quoting import quote

T = TypeVar("T")


class NamedQueue:
    """A queue or priority queue of the Python client, as the `queue` commands use it.

    Its calls raise RequestError or CommandError.
    """

    def __init__(self, session: Session, name: bytes, namespace: bytes) -> None:
        self._session = session
        self.namespace = namespace
        self.failed_count = 0
        """How many items `failed` has found at its start."""
        self._lost_names: list[bytes] = []
        engine = session.client.engine
        engine.timeout = seconds(session.full_timeout_s) or NANOSECOND
        engine.user = lambda: session.credentials[0] if session.credentials else ""
        self._queue = Queue(in_namespace(engine, namespace) if namespace else engine, name)

    def counts(self) -> QueueCounts:
        """The numbers of items in each state."""
        return self._run(self._queue.counts(), TXN.path)

    def failed(self) -> Iterator[DeadLetter]:
        """The items that have failed until now; their keys lack the namespace."""
        items = inspection.FailedItems(self._queue)
        while items.has_more:
            page = self._run(items.next_page(), RANGE.path)
            self.failed_count = items.count
            yield from page

    def retry(self, item: KeyValue) -> bool:
        """Requeue an item that `failed` has yielded; return False if the item is gone."""
        return self._put_back(inspection.retry(self._queue, item), item.key)

    def retry_key(self, key: bytes) -> bool:
        """Requeue the failed queue item with this key; return False if the item is gone.

        The key may be given with or without the queue's namespace prefix.
        """
        if key.startswith(self.namespace + self._queue.aside):
            key = key.removeprefix(self.namespace)
        return self._put_back(inspection.retry_key(self._queue, key), key)

    def _put_back(self, plan: Plan[bool], key: bytes) -> bool:
        is_back = self._run(plan, TXN.path)
        if is_back and (name := inspection.given_name(self._queue, key)):
            self._lost_names.append(self.namespace + name)
        return is_back

    def warn_of_lost_names(self) -> None:
        """Warn if requeued items have lost the keys that their producer chose for them."""
        if not self._lost_names:
            return
        first, *others = self._lost_names
        more = f" and {len(others)} more" if others else ""
        self._session.warn(
            f"{quote(first)}{more} came back under a new key: a worker does not see the old name, "
            "and may get the old value after a newer one"
        )

    def warn_of_wrong_name(self) -> None:
        """Say if the queue is used in another namespace, or has no key at all."""
        session = self._session
        client = self._session.client
        prefix = self.namespace + self._queue.prefix
        # Ignore failures: the command has its result already, and these calls serve only for a
        # warning.
        with suppress(RequestError):
            used = client.run(inspection.namespaces_in_use(client.engine, prefix))
            for other in used:
                if other != self.namespace:
                    name = quote(prefix[len(other) : -1])
                    flag = f"--namespace {quote(other)}" if other else "without --namespace"
                    session.warn(f"this queue has claims or failed items as {name} {flag}")
            if not used and not any(client.run(self._queue.counts())):
                text = f"no key begins with {quote(prefix)}; if the queue is not empty, "
                hint(session.streams, text + "check the name and --namespace")

    def _run(self, plan: Plan[T], path: str) -> T:
        try:
            return self._session.client.run_logged(plan, path)
        # The client library raises ValueError for a request that is too large to be sent.
        except ValueError as error:
            raise CommandError(str(error), hint="raise --max-request-bytes") from None
        except RequestError as error:
            if not error.is_a(PermissionDenied):
                raise
            prefixes = self._queue.prefix, self._queue.claims, self._queue.aside
            names = ", ".join(quote(self.namespace + each) for each in prefixes)
            advice = "" if self.namespace else "; for a queue in a namespace, give --namespace"
            text = f"the keys of this queue are below {names}{advice}"
            raise CommandError(str(error), hint=text) from None
