"""Orders the writes of an import or a restore so that they succeed if their result fits the quotas.

Deleting first always finds the room, but a run that then stops has removed the old keys without
writing the new ones. So the changes that free space go first only when a quota is in the way, and
never when the result is known not to fit.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from pykvctl.connection.client import Client
from pykvctl.connection.full_prefixes import enforced_quotas, full_prefixes
from pykvctl.errors import CommandError, RequestError
from pykvctl.output.quotas import describe
from pykvctl.tasks.guarded_writer import GuardedWriter
from pykvd.client.core.engine import prefix_of
from pykvd.client.errors import NoSpace
from pykvd.client.history.differences import Difference
from pykvd.common.etcd.methods import ALARM
from pykvd.common.etcd.quota import HEADROOM_STEP
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.quota_pb2 import Quota

#: A function that compares the store with the wanted keys anew at each call.
Compare = Callable[[], Iterable[Difference]]


class DoesNotFitError(CommandError):
    """The result would exceed a quota, and nothing is written."""


def write_within_quotas(
    client: Client,
    writer: GuardedWriter,
    compare: Compare,
    prefixes: Sequence[bytes],
    timeout_s: float,
) -> Iterator[Difference]:
    """Write key changes in an order that fits the prefix quotas; yield each once it is written.

    All changed keys are below `prefixes`.

    Raises DoesNotFitError and RequestError.
    """
    forecasts = _forecasts(client, writer, compare, prefixes)
    if refusing := [each.quota for each in forecasts if each.is_refused and not each.fits]:
        lines = [f"{NoSpace.text}; nothing was written, because the result would not fit"]
        lines += [f"No room in the quota of {describe(quota)}" for quota in refusing]
        raise DoesNotFitError("\n".join(lines))
    try:
        yield from writer.write(compare())
    except RequestError as error:
        if not (error.is_a(NoSpace) and _is_prefix_full(client, timeout_s)):
            raise
        if not all(each.fits for each in _forecasts(client, writer, compare, prefixes)):
            raise
        writer.pending.clear()
        # Clear the client's record of the write that the quota refused, so that the message of a
        # later, unrelated error does not blame that quota.
        client.out_of_space.clear()
        yield from writer.write(each for each in compare() if each.frees_space)
        yield from writer.write(compare())


def _is_prefix_full(client: Client, timeout_s: float) -> bool:
    """Whether a write failed on a prefix quota and not on the store's NOSPACE alarm.

    Deleting keys first helps only a prefix: in the store, deleted keys stay in the history.
    """
    if not full_prefixes(client):
        return False
    alarms = client.unary(ALARM, rpc.AlarmRequest(action=rpc.AlarmRequest.GET), timeout_s).alarms
    return not any(each.alarm == rpc.NOSPACE for each in alarms)


class _Forecast:
    """Predicts whether a series of transactions fits the quota of one key prefix.

    `quota` has the usage after those transactions.

    Usage that the user may not see counts as 0, so that the forecast errs towards fitting.
    """

    def __init__(self, quota: Quota, namespace: bytes) -> None:
        self.quota = quota
        self._namespace = namespace
        #: Whether this quota is sure to refuse one of the transactions in their present order.
        self.is_refused = False
        self._adds_keys = False
        self._adds_bytes = False

    def add(self, transaction: list[Difference]) -> None:
        """Add a transaction to the predicted usage, and note if the quota would refuse it."""
        prefix = self.quota.prefix
        changes = [each for each in transaction if (self._namespace + each.key).startswith(prefix)]
        if any(each.added_keys > 0 for each in changes):
            self._adds_keys = True
        if any(each.added_bytes > 0 for each in changes):
            self._adds_bytes = True
        more_keys = sum(each.added_keys for each in changes)
        more_bytes = sum(each.added_bytes for each in changes) + more_keys * len(self._namespace)
        self.quota.used_keys += more_keys
        self.quota.used_bytes += more_bytes
        headroom = 0 if more_keys > 0 else HEADROOM_STEP
        if min(more_keys, self._excess_keys) > 0 or min(more_bytes, self._excess_bytes) > headroom:
            self.is_refused = True

    @property
    def fits(self) -> bool:
        """Whether the quota would accept all changes if those that free space were written first.

        A prefix may stay above a limit if nothing is added to it.
        """
        has_too_many_keys = self._adds_keys and self._excess_keys > 0
        has_too_many_bytes = self._adds_bytes and self._excess_bytes > 0
        return not (has_too_many_keys or has_too_many_bytes)

    @property
    def _excess_keys(self) -> int:
        return self.quota.used_keys - self.quota.max_keys if self.quota.max_keys else 0

    @property
    def _excess_bytes(self) -> int:
        return self.quota.used_bytes - self.quota.max_bytes if self.quota.max_bytes else 0


def _forecasts(
    client: Client, writer: GuardedWriter, compare: Compare, prefixes: Sequence[bytes]
) -> list[_Forecast]:
    """Forecast the changes' effect on each quota that overlaps the prefixes.

    Without such a quota nothing is compared.
    """
    namespace = prefix_of(client.engine)
    prefixes = [namespace + each for each in prefixes]
    forecasts = [
        _Forecast(quota, namespace)
        for quota in enforced_quotas(client)
        if any(each.startswith(quota.prefix) or quota.prefix.startswith(each) for each in prefixes)
    ]
    if forecasts:
        for transaction in writer.batches(compare()):
            for forecast in forecasts:
                forecast.add(transaction)
    return forecasts
