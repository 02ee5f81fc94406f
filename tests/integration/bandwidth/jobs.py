"""Three members on disks of their own, and their bulk jobs; for the tests and the benchmark."""

import asyncio
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, methods, wait_until
from tests.integration.bandwidth.disk import Disk
from tests.integration.cluster.cluster import Cluster, Member
from tests.integration.store import valve

FLAGS = (
    "--log-level=info",
    "--snapshot-count=50",
    "--snapshot-catchup-entries=10",
    f"--connection-memory-bytes={32 << 20}",
)
#: The part of the quota that the store takes.
FULL = 0.85
TIMEOUT = 180.0
#: Seconds for which a list stalls at most.
STALL_S = 5.0
#: The values of one transaction, together about a fifth of a megabyte.
_SIZES = (100,) * 30 + (500,) * 40 + (1200,) * 40 + (7000,) * 5 + (70_000,)

Work = Callable[[], object]


class Site:
    """A cluster that was made with FLAGS. `pykvctl` is a command; `rate` is for `throttle`."""

    def __init__(self, cluster: Cluster, pykvctl: Sequence[str], rate: float) -> None:
        self.cluster, self.pykvctl, self.rate = cluster, pykvctl, rate
        self.disks = {member: Disk(member.home) for member in cluster}
        for member, disk in self.disks.items():
            member.kind = replace(member.kind, command=(*disk.launcher, *member.kind.command))
        self.keys: list[bytes] = []
        self.random = Random(1)

    def close(self) -> None:
        """Close the disks."""
        for disk in self.disks.values():
            disk.close()

    def fill(self, megabytes: int) -> None:
        """Start the members with a store of mixed values, near its quota."""
        self.cluster.start()
        with Client(self.cluster.leader().endpoint) as client:
            for _ in range(5 * megabytes):
                keys = [b"/app/%016x" % self.random.getrandbits(64) for _ in _SIZES]
                values = map(self.random.randbytes, _SIZES)
                _put_all(client, dict(zip(keys, values, strict=True)))
                self.keys += keys
        self.settle()
        size = max(member.call(methods.STATUS).dbSize for member in self.cluster)
        self.restart(f"--quota-backend-bytes={round(size / FULL)}")

    def restart(self, *flags: str) -> None:
        """Restart all members with further flags."""
        for member in self.cluster:
            member.kill()
            member.flags += flags
        self.cluster.start()

    def settle(self) -> None:
        """Wait until all writes are in the stores' files."""
        self.cluster.wait_equal()

    def throttle(self, rate: float) -> None:
        """Give each disk so many bytes a second, or any number for 0, and count anew."""
        for disk in self.disks.values():
            disk.state.rate, disk.state.written, disk.state.burst = round(rate), 0, 0


def _put_all(client: Client, values: dict[bytes, bytes]) -> None:
    puts = [rpc.PutRequest(key=key, value=value) for key, value in values.items()]
    client.call(methods.TXN, rpc.TxnRequest(success=[{"request_put": each} for each in puts]))


@contextmanager
def putting(member: Member, *, size: int = 200, interval: float = 0.05) -> Iterator[list[float]]:
    """Send Puts at a steady rate, also while earlier ones wait; yields their times in seconds."""
    seconds: list[float] = []
    calls, over = [], threading.Event()
    request = rpc.PutRequest(key=b"steady", value=bytes(size)).SerializeToString()

    def note(begin: float, _call: object) -> None:
        seconds.append(time.monotonic() - begin)

    def keep_putting() -> None:
        while not (calls and over.wait(interval)):
            begin = time.monotonic()
            calls.append(put.future(request, timeout=TIMEOUT))
            calls[-1].add_done_callback(partial(note, begin))

    with Client(member.endpoint) as client:
        client.call(methods.STATUS)
        put: Any = client.channel.unary_unary(methods.PUT.path)
        thread = threading.Thread(target=keep_putting)
        thread.start()
        try:
            yield seconds
        finally:
            over.set()
            thread.join()
        for call in calls:
            call.result()


def _logged(member: Member, text: str) -> None:
    wait_until(lambda: text in member.log_text(), text, TIMEOUT)


def _compaction(member: Member) -> rpc.CompactionRequest:
    revision = member.call(methods.PUT, rpc.PutRequest(key=b"last")).header.revision
    return rpc.CompactionRequest(revision=revision, physical=True)


def download(site: Site) -> Work:
    """A client on another host takes a snapshot."""

    def work() -> None:
        with Client(site.cluster.leader().endpoint) as client:
            assert sum(len(part.blob) for part in client.snapshot())

    return work


def save(site: Site) -> Work:
    """`snapshot save` writes to the leader's disk."""
    leader = site.cluster.leader()
    words = f"--endpoints={leader.endpoint}", "snapshot", "save", str(site.cluster.home / "s.db")
    command = [*site.disks[leader].launcher, *site.pykvctl, *words]
    return partial(subprocess.run, command, check=True, capture_output=True)


def catch_up(site: Site) -> Work:
    """A follower returns, and needs a snapshot."""
    leader, away = site.cluster.leader(), site.cluster.followers()[0]
    away.kill()
    with Client(leader.endpoint) as client:
        for _ in range(200):
            client.call(methods.PUT, rpc.PutRequest(key=b"missed"))
    site.settle()

    def work() -> None:
        away.spawn()
        _logged(away, "installed a snapshot")
        away.wait_ready()

    return work


def defragment(site: Site) -> Work:
    """The leader rewrites its file."""
    return partial(site.cluster.leader().call, methods.DEFRAGMENT, None, TIMEOUT)


def slow_list(site: Site) -> Work:
    """A compaction overtakes a list of all keys."""
    leader, request = site.cluster.leader(), rpc.RangeRequest(key=b"/app/", range_end=b"/app0")
    valve_to: Any = valve.valve_to

    async def work() -> None:
        async with valve_to(leader.client_port) as link:
            with Client(f"127.0.0.1:{link.port}") as client:
                listing = asyncio.create_task(
                    asyncio.to_thread(client.call, methods.RANGE, request)
                )
                await link.holding.wait()
                # Up to 0.8.0 the compaction waits for the list.
                leader.ask(methods.COMPACT, _compaction(leader), STALL_S)
                link.open()
                assert len((await listing).kvs) == len(site.keys)

    return lambda: asyncio.run(work())


def compact(site: Site) -> Work:
    """A compaction removes records from all over the file."""
    site.restart("--quota-backend-bytes=0")  # it copies pages before it frees any
    leader, keys = site.cluster.leader(), site.random.sample(site.keys, len(site.keys) // 3)
    with Client(leader.endpoint) as client:
        for start in range(0, len(keys), 128):
            _put_all(client, dict.fromkeys(keys[start : start + 128], b"new"))
    site.settle()
    return partial(leader.call, methods.COMPACT, _compaction(leader), TIMEOUT)


def convert(site: Site) -> Work:
    """As `download`, in etcd's format."""
    site.restart("--snapshot-format=etcd")
    return download(site)


def archive(site: Site) -> Work:
    """The leader archives a snapshot to a directory on its disk."""
    leader, successor = site.cluster.leader(), site.cluster.followers()[0]
    successor.kill()
    successor.flags += (f"--backup-to={site.cluster.home / 'archive'}",)
    site.cluster.start()
    site.throttle(site.rate)  # it begins as soon as it leads
    leader.call(methods.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=successor.id))
    return partial(_logged, successor, "archived a snapshot")


#: Each prepares a job, and returns it. They may run on one site in this order.
JOBS = {
    each.__name__.replace("_", "-"): each
    for each in (download, save, catch_up, defragment, slow_list, compact, convert, archive)
}
