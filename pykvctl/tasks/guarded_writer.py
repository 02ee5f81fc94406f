"""Runs the client's guarded writes for import and restore, and explains their failures."""

from collections.abc import Callable, Iterable, Iterator

from pykvctl.connection.attempts import request_error
from pykvctl.connection.client import Client, seconds
from pykvctl.errors import CommandError, RequestError
from pykvd.client.errors import (
    EtcdError,
    NoSpace,
    PermissionDenied,
    RequestTooLarge,
    TooManyOps,
    UserEmpty,
)
from pykvd.client.history.differences import Difference
from pykvd.client.history.guarded_writes import GuardedWrites
from pykvd.common.etcd.methods import TXN


class GuardedWriter(GuardedWrites):
    """Writes key changes unless the keys have changed meanwhile; raises pykvctl's error types."""

    def __init__(
        self,
        client: Client,
        timeout_s: float | None,
        on_skip: Callable[[Difference, RequestError | None], None] | None = None,
    ) -> None:
        """Create a writer that passes `on_skip` each key that has changed or is too large.

        Without `on_skip`, such a key raises an error.
        """

        def skip(difference: Difference, refusal: EtcdError | None) -> None:
            if on_skip:
                on_skip(difference, request_error(refusal) if refusal else None)
            else:
                raise refusal or CommandError(
                    "a key was changed by another client during the import"
                )

        super().__init__(client.engine, seconds(timeout_s), skip, splits_conflicts=bool(on_skip))
        self._client = client

    def write(self, differences: Iterable[Difference]) -> Iterator[Difference]:
        """Write the differences, and yield each once it is written."""
        for batch in self.batches(differences):
            self.pending.append(batch)
            while self.pending:
                yield from self._client.run_logged(self.write_next(), TXN.path, may_refuse=True)


def is_too_large(error: RequestError) -> bool:
    """Whether a request was refused for its size, so that a smaller one may be accepted."""
    return error.is_a(TooManyOps, RequestTooLarge)


def how_to_finish(error: RequestError | CommandError) -> str:
    """Return what the user must fix before rerunning a failed bulk write; empty if nothing."""
    if isinstance(error, RequestError):
        if error.is_a(PermissionDenied, UserEmpty):
            return "run the command again as a user who may read and write all these keys (--user)"
        if error.is_a(NoSpace):
            return "free some space, then run the command again"
        if error.is_a(RequestTooLarge):
            return "raise the servers' --max-request-bytes, then run the command again"
    return ""
