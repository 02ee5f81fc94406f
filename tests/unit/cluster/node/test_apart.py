"""A fault in one answer hurts no other call; a fault in applying stops the member."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from google.protobuf.message import Message

from pykvd.cluster.node.node import Node
from pykvd.cluster.node.responder import FutureResponder
from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Handler
from pykvd.store.apply.commands import Command
from tests.unit.cluster.node.running import propose, put, start_node, turn


class Unanswerable:
    """A call whose answers cannot be encoded, or cannot be sent."""

    done = False

    def reply(self, _message: bytes) -> None:
        raise ValueError("the reply nests too deeply")

    def fail(self, _code: int, _message: str) -> None:
        raise OSError("the socket is gone")


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node, failures = await start_node(tmp_path)
    yield node
    assert not failures
    await node.stop()


async def test_a_failure_to_send_one_response_does_not_affect_other_writes(node: Node) -> None:
    before = put(node, b"before")
    propose(node, rpc.PutRequest(key=b"unanswered"), Unanswerable())
    # Refused while it is applied: a lease that does not exist.
    propose(node, rpc.PutRequest(key=b"refused", lease=1), Unanswerable())
    after = put(node, b"after")
    await before
    await after
    assert [node.store.get(key) is not None for key in (b"before", b"unanswered", b"after")] == [
        True
    ] * 3
    assert node.committer.index == node.raft.status().last_index
    await put(node, b"later")


async def test_an_exception_in_one_read_does_not_fail_other_reads_of_its_batch(node: Node) -> None:
    def broken() -> bytes:
        raise KeyError("record")

    first, last = FutureResponder(), FutureResponder()
    lost = FutureResponder()
    node.reads.read_later(first, lambda: b"first")
    node.reads.read_later(lost, broken)
    node.reads.read_later(Unanswerable(), lambda: b"unanswered")
    node.reads.read_later(last, lambda: b"last")
    assert await first.future == b"first"
    assert await last.future == b"last"
    with pytest.raises(RpcError, match="internal error"):
        await lost.future


async def test_one_failing_responder_does_not_keep_others_from_getting_server_stopped(
    node: Node,
) -> None:
    """One that cannot be told is no reason to leave the others waiting."""
    propose(node, rpc.PutRequest(key=b"a"), Unanswerable())
    waiting = put(node, b"b")
    node.close()
    with pytest.raises(RpcError, match="server stopped"):
        await waiting


def break_at(key: bytes) -> Callable[[Command, Handler], Handler]:
    """A fault of the program: transactions that put `key` raise when half of them is done."""

    def wrap(command: Command, handler: Handler) -> Handler:
        def run(request: Message, *more: object) -> bytes:
            response = handler(request, *more)
            if key in request.message.SerializeToString():
                raise ZeroDivisionError("a fault of the program")
            return response

        return run if command is Command.TXN else handler

    return wrap


async def test_an_exception_while_applying_an_entry_stops_the_member_before_later_entries(
    tmp_path: Path,
) -> None:
    def plant(node: Node) -> None:
        node.applier.wrap(break_at(b"poison"))

    node, failures = await start_node(tmp_path, prepare=plant)
    await put(node, b"before")
    await node.committer.flush()
    index = node.committer.index
    poison = rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"poison"))])
    beside = put(node, b"beside")
    poisoned = propose(node, poison)
    behind = put(node, b"behind")
    await turn()
    later = put_or_refusal(node, b"later")
    outcomes = await asyncio.gather(beside, poisoned, behind, later, return_exceptions=True)
    assert all(isinstance(each, RpcError) for each in outcomes)
    [failure] = failures
    assert f"entry {index + 1} " in str(failure)
    assert "ZeroDivisionError" in str(failure)
    assert node.store.get(b"behind") is None
    assert node.store.get(b"later") is None
    with pytest.raises(RpcError, match="server stopped"):
        await node.committer.flush()
    await node.stop()

    # A new start meets the same entry, and the store's file holds no half of it.
    node, failures = await start_node(tmp_path, prepare=plant)
    assert [str(each) for each in failures] == [str(failure)]
    await node.stop()

    # Without the fault the whole entry is applied, once. The next may have reached the log too.
    node, failures = await start_node(tmp_path)
    assert node.store.revision == 5 + (node.store.get(b"later") is not None)
    assert all(node.store.get(key) for key in (b"before", b"beside", b"poison", b"behind"))
    assert not failures
    await node.stop()


def put_or_refusal(node: Node, key: bytes) -> asyncio.Future[bytes]:
    """A Put, which may be refused at once."""
    try:
        return put(node, key)
    except RpcError as error:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        future.set_exception(error)
        return future
