"""Logs writes beyond a prefix's quota, and on the leader counts the keys under new quotas."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from pykvd.cluster.node.leader.leases import Propose
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger
from pykvd.pb.quota_pb2 import QuotaCountRequest
from pykvd.store.apply.commands import Command
from pykvd.store.apply.quotas import PrefixQuota, Quotas

#: Shortest time, in seconds, between two log lines about the exceeded quota of one prefix.
LOG_INTERVAL_S = 10.0

_log = get_logger("quota")


class QuotaKeeper:
    """Proposes QUOTA_COUNT commands, one at a time, until the keys of new quotas are counted.

    It is the responder of those commands.
    """

    done = False

    def __init__(self, quotas: Quotas, propose: Propose, leads: Callable[[], bool]) -> None:
        self._quotas = quotas
        self._propose = propose
        self._leads = leads
        self._in_flight = False
        self._now = asyncio.get_running_loop().time
        self._logged: dict[bytes, float] = {}

    def count(self) -> None:
        """As leader, propose to count the next keys under a new quota, if any are uncounted."""
        if self._quotas.counting and not self._in_flight and self._leads():
            # Proposing fails only if the member has stopped.
            with suppress(RpcError):
                self._propose(Command.QUOTA_COUNT, b"", QuotaCountRequest(), self, as_leader=True)
                self._in_flight = True

    def reply(self, message: bytes) -> None:  # noqa: ARG002
        """Propose the next QUOTA_COUNT command, now that the last one is applied."""
        self._in_flight = False
        self.count()

    def fail(self, code: int, message: str) -> None:  # noqa: ARG002
        """Note that a QUOTA_COUNT command has failed; the next tick proposes another."""
        self._in_flight = False

    def log_exceeded(self, quota: PrefixQuota) -> None:
        """Log a write beyond a prefix's quota, at most once in LOG_INTERVAL_S for each prefix."""
        now = self._now()
        if now < self._logged.get(quota.prefix, now):
            return
        self._logged = {prefix: until for prefix, until in self._logged.items() if until > now}
        self._logged[quota.prefix] = now + LOG_INTERVAL_S
        _log.warn(
            f"{'accepted' if quota.warn else 'refused'} a write beyond the quota of a prefix",
            prefix=quota.prefix.decode(errors="backslashreplace"),
            used_bytes=quota.used_bytes,
            max_bytes=quota.max_bytes,
            used_keys=quota.used_keys,
            max_keys=quota.max_keys,
            writes=quota.exceeded,
        )
