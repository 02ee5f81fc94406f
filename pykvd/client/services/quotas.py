"""The calls of the Quotas service as plans, in the style of the module `calls`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.core import methods
from pykvd.client.core.steps import mapped
from pykvd.client.inputs import arguments
from pykvd.client.values import Quota
from pykvd.pb import quota_pb2 as pb

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration


def set_request(
    prefix: arguments.Data, max_bytes: int | None, max_keys: int | None, *, warn: bool
) -> pb.QuotaSetRequest:
    """Check the arguments and build a QuotaSet request; raises TypeError or ValueError."""
    if max_bytes is None and max_keys is None:
        raise ValueError("max_bytes, max_keys: at least one is needed")
    return pb.QuotaSetRequest(
        prefix=arguments.data("prefix", prefix),
        max_bytes=0 if max_bytes is None else arguments.integer("max_bytes", max_bytes, 1),
        max_keys=0 if max_keys is None else arguments.integer("max_keys", max_keys, 1),
        warn=arguments.flag("warn", warn),
    )


def set_(engine: Engine, request: pb.QuotaSetRequest, timeout: Duration | None) -> Plan[Quota]:
    """Create a quota, or replace its limits."""
    return mapped(engine.call(methods.QUOTA_SET, request, timeout), lambda done: _of(done.quota))


def delete(engine: Engine, prefix: arguments.Data, timeout: Duration | None) -> Plan[None]:
    """Remove a quota."""
    request = pb.QuotaDeleteRequest(prefix=arguments.data("prefix", prefix))
    return mapped(engine.call(methods.QUOTA_DELETE, request, timeout), lambda _: None)


def list_(engine: Engine, timeout: Duration | None) -> Plan[list[Quota]]:
    """The quotas that the user may see."""
    return mapped(
        engine.call(methods.QUOTA_LIST, pb.QuotaListRequest(), timeout),
        lambda found: [_of(each) for each in found.quotas],
    )


def _of(quota: pb.Quota) -> Quota:
    return Quota(
        prefix=quota.prefix,
        max_bytes=quota.max_bytes or None,
        max_keys=quota.max_keys or None,
        warn=quota.warn,
        used_bytes=None if quota.use_hidden else quota.used_bytes,
        used_keys=None if quota.use_hidden else quota.used_keys,
        counting=quota.counting,
    )
