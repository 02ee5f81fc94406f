"""Quotas for prefixes: a client that changes them, and a model that recounts the keys each time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.levels import Level
from pykvd.pb import quota_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.auth_model import ROOT
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.model import Model
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.pb.kv_pb2 import KeyValue
    from pykvd.store.apply.applier import Applier
    from tests.simulation.simulator.truth import Truth
    from tests.simulation.simulator.world import World

PREFIXES = (b"", b"k", b"k", b"k1")
THINK_SECONDS = 0.7


class QuotaSetter(Client):
    """Root, who sets and deletes quotas so small that the workers meet them."""

    def __init__(self, world: World) -> None:
        super().__init__(world, 99, ROOT)

    def begin(self) -> None:
        """Work until the world is healed."""
        self._world.scheduler.after(1.0, self._next)

    def _next(self) -> None:
        self._world.scheduler.after(self._rng.expovariate(1 / THINK_SECONDS), self._act)

    def _act(self) -> None:
        rng, plan = self._rng, self._world.plan
        prefix = rng.choice(PREFIXES)
        if self._world.healed:
            return
        if self.needs_token():
            self.log_in()
        elif self._maybe(0.2):
            self._start(Method.QUOTA_DELETE, pb.QuotaDeleteRequest(prefix=prefix))
        else:
            request = pb.QuotaSetRequest(
                prefix=prefix,
                max_bytes=rng.choice((0, 4 * plan.keys, 10 + plan.value_bytes)),
                max_keys=rng.randint(1, plan.keys),
                warn=self._maybe(0.1),
            )
            self._start(Method.QUOTA_SET, request)


def exceeds_quota(applier: Applier, truth: Truth, request: Any) -> bool:
    """Whether a quota must refuse a request that is applied next."""
    quotas = [q for q in applier.quotas.by_prefix.values() if not (q.warn or q.uncounted)]
    is_txn = isinstance(request, rpc.TxnRequest) and all(
        each.target != STORE_REVISION for each in request.compare
    )
    if not quotas or not (is_txn or isinstance(request, rpc.PutRequest)):
        return False
    model = Model(truth, applier.store.revision)
    before = list(model.state.values())
    model.run(request)
    for quota in quotas:
        size, keys = _use(before, quota.prefix)
        new_size, new_keys = _use(model.state.values(), quota.prefix)
        headroom = 0
        if new_keys <= keys and applier.cluster.level >= Level.V0_4:
            left = max(64 << 10, quota.max_bytes // 10) - quota.borrowed
            headroom = max(0, min(8 << 10, left))
        if quota.max_bytes and new_size > max(quota.max_bytes, size) + headroom:
            return True
        if quota.max_keys and new_keys > max(quota.max_keys, keys):
            return True
    return False


def check_use(member: int, applier: Applier, truth: Truth) -> None:
    """The use of each quota must be that of the keys that it has counted."""
    for quota in applier.quotas.by_prefix.values():
        pairs = truth.state(applier.store.revision)
        counted = (kv for kv in pairs if not quota.uncounted or kv.key < quota.uncounted)
        found, expected = (quota.used_bytes, quota.used_keys), _use(counted, quota.prefix)
        if found != expected:
            raise Violation(f"m{member} counts {found} for {quota.prefix!r}, not {expected}")
        if quota.borrowed > max(0, quota.used_bytes - quota.max_bytes):
            raise Violation(f"m{member} has {quota.borrowed} bytes of headroom in use: {quota}")


def _use(pairs: Iterable[KeyValue], prefix: bytes) -> tuple[int, int]:
    sizes = [len(kv.key) + len(kv.value) for kv in pairs if kv.key.startswith(prefix)]
    return sum(sizes), len(sizes)
