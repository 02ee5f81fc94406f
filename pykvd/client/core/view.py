"""The engine of a client's namespace: another engine, with a prefix before every key."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from pykvd.client.core.namespace import Namespace
from pykvd.client.core.steps import mapped
from pykvd.client.inputs import arguments
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.identity import Extension
    from pykvd.client.core.methods import Method, Req, Resp
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration


def in_namespace(engine: Engine, prefix: arguments.Data) -> Engine:
    """An engine for the keys below `prefix`, with the same login, endpoints and watch stream."""
    added = arguments.key("prefix", prefix)
    if isinstance(engine, _View):
        engine, added = engine.parent, engine.namespace.prefix + added
    return cast("Engine", _View(engine, Namespace(added)))


def outside_namespace(engine: Engine) -> Engine:
    """Return the engine that sees all keys, without the namespace of `engine`."""
    return engine.parent if isinstance(engine, _View) else engine


class _View:
    """An engine inside a namespace: adds the prefix to unary calls, and delegates the rest.

    Watchers translate their own messages by `namespace`.
    """

    parent: Engine
    namespace: Namespace

    def __init__(self, parent: Engine, namespace: Namespace) -> None:
        vars(self).update(parent=parent, namespace=namespace)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.parent, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.parent, name, value)

    def call(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout: Duration | None = None,
        endpoint: str | None = None,
        in_doubt: Callable[[], None] | None = None,
        extension: Extension | None = None,
    ) -> Plan[Resp]:
        """Make a call as `Engine.call` does, with its keys translated to and from the namespace."""
        plan = self.parent.call(
            method, self._enter(request), timeout, endpoint, in_doubt, extension
        )
        return mapped(plan, self._leave)

    def _enter(self, request: Req) -> Req:
        entered = type(request)()
        entered.CopyFrom(request)
        if isinstance(entered, rpc.RangeRequest | rpc.DeleteRangeRequest):
            self.namespace.enter_range(entered)
        elif isinstance(entered, rpc.PutRequest):
            self.namespace.enter_put(entered)
        elif isinstance(entered, rpc.TxnRequest):
            self.namespace.enter_txn(entered, reads_guards=True)
            # Drop the unknown protobuf fields in which `origins` records each operation's
            # namespace: they are not meant for the server.
            entered.DiscardUnknownFields()
        else:
            # Return a request without keys itself, not a copy, so that a change that the caller
            # makes between attempts takes effect.
            return request
        return entered

    def _leave(self, response: Resp) -> Resp:
        namespace = self.namespace
        if isinstance(response, rpc.RangeResponse):
            namespace.leave(response.kvs)
        elif isinstance(response, rpc.DeleteRangeResponse):
            namespace.leave(response.prev_kvs)
        elif isinstance(response, rpc.PutResponse) and response.HasField("prev_kv"):
            namespace.leave([response.prev_kv])
        elif isinstance(response, rpc.TxnResponse):
            namespace.leave_txn(response)
        elif isinstance(response, rpc.LeaseTimeToLiveResponse):
            inside = [key for key in response.keys if key.startswith(namespace.prefix)]
            response.keys[:] = [key.removeprefix(namespace.prefix) for key in inside]
        return response
