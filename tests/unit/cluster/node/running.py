"""A node of one member on a real store, for tests of what lies between propose and answer."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from google.protobuf.message import Message

from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.driver import LogWriter
from pykvd.cluster.node.machine import THIS_MACHINE, Machine
from pykvd.cluster.node.node import Node
from pykvd.cluster.node.responder import FutureResponder
from pykvd.common.etcd.errors import RpcError
from pykvd.common.histogram import Histogram
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import REQUEST_TYPES
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.datadir.storage import open_storage
from pykvd.store.membership import Member
from pykvd.store.wal import Record, Wal, WalWriter

CONFIG = NodeConfig(
    name="n1",
    client_urls=("http://127.0.0.1:2379",),
    heartbeat_interval=0.1,
    election_timeout=1.0,
    pre_vote=True,
    max_request_bytes=1 << 20,
    snapshot_count=10_000,
    batch_interval=0.01,
    batch_limit=1000,
    snapshot_catchup=5000,
    max_learners=1,
    strict_reconfig=True,
    compaction_batch=1000,
    compaction_pause=0.01,
)


class HeldLog:
    """Writes nothing; syncs are done when the test says so."""

    def __init__(self, wal: Wal, _on_failure: Callable[[BaseException], None]) -> None:
        self.wal = wal
        self.sync_seconds = Histogram()
        self.last: Sequence[Record] = ()
        self.held: list[Callable[[], None]] | None = None

    def submit(self, records: Sequence[Record], done: Callable[[], None]) -> None:
        self.last = records
        if self.held is None:
            done()
        else:
            self.held.append(done)

    def commit_now(self, _records: Sequence[Record]) -> bool:
        return False

    def release(self, index: int) -> None:
        pass

    def stop(self) -> None:
        self.wal.close()


async def start_node(
    directory: Path,
    log_writer: Callable[[Wal, Callable[[BaseException], None]], LogWriter] = WalWriter,
    prepare: Callable[[Node], None] = lambda _node: None,
    machine: Machine = THIS_MACHINE,
    config: NodeConfig = CONFIG,
) -> tuple[Node, list[BaseException]]:
    """A node that leads, and what it failed with. `prepare` sees it before it applies anything."""
    loop = asyncio.get_running_loop()
    failures: list[BaseException] = []
    member = Member(1, "", ("http://127.0.0.1:2380",))
    storage = open_storage(
        directory,
        None,
        bootstrap=Bootstrap(Identity(1, 2), [member], joining=False),
        sync=False,
        post=loop.call_soon_threadsafe,
        on_failure=failures.append,
    )
    node = Node(config, storage, on_failure=failures.append, log_writer=log_writer, machine=machine)
    prepare(node)
    try:
        await node.start()
    except RpcError:
        if not failures:
            raise
    return node, failures


def propose(node: Node, request: Message, responder: object = None) -> asyncio.Future[bytes]:
    """Propose a command; the future is that of the responder where none is given."""
    future = FutureResponder()
    command = next(each for each, kind in REQUEST_TYPES.items() if isinstance(request, kind))
    node.writes.proposals.propose(
        command, request.SerializeToString(), request, responder or future
    )
    return future.future


def put(node: Node, key: bytes) -> asyncio.Future[bytes]:
    """Propose a Put."""
    return propose(node, rpc.PutRequest(key=key))


async def turn() -> None:
    """Let the loop run what is ready, and what that makes ready."""
    for _ in range(5):
        await asyncio.sleep(0)
