"""A cluster whose members are threads of this process, with faults for tests.

The members are complete servers: each has its loop, its directory and its sockets on loopback. They
start in a tenth of the time of processes, need no ports chosen beforehand and end with the test.
They cannot show the effect of a real `kill -9` between two instructions.
"""

from __future__ import annotations

import json
import os
import threading
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeAlias

from pykvd.cluster.peer import PeerNetwork
from pykvd.common import clocks
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files import durable
from pykvd.common.files.directories import (
    directory_meant,
    refuse_single_store,
)
from pykvd.config.config import Config
from pykvd.config.options import named_options
from pykvd.config.urls import URL
from pykvd.embedded.background import BackgroundServer
from pykvd.raft import NONE
from pykvd.server.forming.initial_cluster import new_cluster
from pykvd.server.member import STOPPED, Server
from pykvd.server.running import RemovedError
from pykvd.server.settings import (
    LOOPBACK,
    PathLike,
    ReservedPort,
    check_arguments,
    temporary_directory,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from collections.abc import Set as AbstractSet

    from pykvd.client import Client
    from pykvd.cluster.peer.handler import Content
    from pykvd.common.clocks import Duration
    from pykvd.raft import Message

#: The members' heartbeat interval and election timeout in milliseconds. They are shorter than the
#: defaults, because tests spend most of their time waiting for elections.
HEARTBEAT_INTERVAL = 50
ELECTION_TIMEOUT = 500
#: Seconds in which a connected majority elects a leader, even on a busy machine.
LEADER_TIMEOUT = 30.0
POLL_INTERVAL = 0.005
#: The file in a cluster's directory that keeps its members' ports for the next start.
PORTS_FILE = "ports.json"


Ports: TypeAlias = list[tuple[ReservedPort, ReservedPort]]


class _CuttableNetwork(PeerNetwork):
    """A peer network that simulates a partition by dropping messages to the members in `cut`.

    Connections stay open, as in a network that loses packets, so a restored link works at once.
    """

    def __init__(self, cut: AbstractSet[int], **rest: Any) -> None:
        super().__init__(**rest)
        self._cut = cut

    def send(
        self, messages: Sequence[Message], *, at_once: bool = False, partner: int = NONE
    ) -> None:
        """Send Raft messages to the other members, except to those that are cut off."""
        kept = [message for message in messages if message.to not in self._cut]
        super().send(kept, at_once=at_once, partner=partner)

    async def send_snapshot(self, message: Message, path: Path | Content) -> None:
        """Send a snapshot unless its receiver is cut off; a transfer in progress is not cut."""
        if message.to in self._cut:
            self._handler.snapshot_sent(message.to, ok=False)
        else:
            await super().send_snapshot(message, path)

    async def call(self, peer_id: int, kind: str, payload: bytes, timeout: float) -> bytes:  # noqa: ASYNC109 - the contract's name
        """Call another member; raises RpcError if that member is cut off."""
        if peer_id in self._cut:
            raise RpcError(Code.UNAVAILABLE, f"peer {peer_id:x} is cut off")
        return await super().call(peer_id, kind, payload, timeout)

    def connected_since(self, peer_id: int) -> float | None:
        """Since when a peer has been connected; None if it is not, or is cut off."""
        return None if peer_id in self._cut else super().connected_since(peer_id)


class ClusterMember(BackgroundServer):
    """A member of a `BackgroundCluster`."""

    def __init__(self, config: Config, ports: Sequence[ReservedPort]) -> None:
        super().__init__(Server(config))
        #: The IDs of the members to which this member cannot send.
        self.cut: set[int] = set()
        self.id: int = new_cluster(
            config.name, config.initial_members, config.initial_cluster_token
        ).identity.member_id
        """The member's ID in its cluster."""
        self._ports = ports
        self._gate: threading.Event | None = None
        self._server.network_type = partial(_CuttableNetwork, self.cut)

    @property
    def name(self) -> str:
        """The member's name: `n1`, `n2` and so on."""
        return self.config.name

    @property
    def paused(self) -> bool:
        """Whether the member is paused by `pause`."""
        return self._gate is not None

    @property
    def leader_id(self) -> int:
        """The ID of the leader that this member knows; 0 for none."""
        return self._server.leader_id if self.running and not self.paused else 0

    def campaign(self) -> None:
        """Have this member start an election now."""
        if self._life:
            self._life.post(self._server.campaign)

    def pause(self) -> None:
        """Freeze the member as SIGSTOP does: it stops responding, but its connections stay open."""
        life = self._life
        if life is None or not self.running or self.paused:
            return
        stopped = threading.Event()
        gate = threading.Event()

        def hold() -> None:
            stopped.set()
            gate.wait()

        life.post(hold)
        stopped.wait()
        self._gate = gate

    def resume(self) -> None:
        """Let a member that `pause` has frozen run again."""
        gate, self._gate = self._gate, None
        if gate:
            gate.set()

    def stop(self, grace: Duration = 0) -> None:
        """Stop the member gracefully, resuming it first if it is paused."""
        self.resume()
        super().stop(grace)

    def kill(self) -> None:
        """End the member as a crash would, also if it is paused."""
        self.resume()
        super().kill()

    def close(self) -> None:
        """Stop the member for good, and release its ports."""
        super().close()
        for port in self._ports:
            port.release()


class BackgroundCluster:
    """Members that bootstrap a cluster together. Made by `pykvd.serve_cluster`.

    Index or iterate it to get its members, each of which can be stopped, killed, paused and
    restarted.
    """

    def __init__(
        self,
        size: int,
        config: Config | None,
        data_dir: PathLike | None,
        *,
        ports: Sequence[tuple[int, int]] = (),
    ) -> None:
        """Create `size` members without starting them, on the given `ports` or on free ones."""
        self._remove: Callable[[], object] | None = None
        home = data_dir = _chosen_directory(config) if data_dir is None else data_dir
        if home is None:
            self._remove, home = temporary_directory(self)
        elif not any(Path(home).glob("*/member")):
            home = directory_meant("data_dir", os.fspath(home))
            refuse_single_store(home)
        home = Path(home).absolute()
        if config is None:
            config = quick(Config(unsafe_no_fsync=data_dir is None))
        reserved: Sequence[Sequence[ReservedPort]] = [()] * size
        if not ports:
            reserved = _reserve(home, size)
            ports = [(client.number, peer.number) for client, peer in reserved]
            config = replace(config, socket_reuse_port=True)
        self.members: tuple[ClusterMember, ...] = tuple(
            ClusterMember(each, pair)
            for each, pair in zip(_configs(config, home, ports), reserved, strict=True)
        )
        """All members of the cluster, also stopped ones."""

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<pykvd.BackgroundCluster {list(self.members)}>"

    def __getitem__(self, index: int) -> ClusterMember:
        return self.members[index]

    def __iter__(self) -> Iterator[ClusterMember]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    @property
    def endpoints(self) -> list[str]:
        """`host:port` of all members, also of stopped ones."""
        return [member.config.listen_client_urls[0].authority for member in self.members]

    def client(self) -> Client:
        """A client of all members, over sockets; `cluster[0].client()` reaches just one."""
        from pykvd.client import Client  # noqa: PLC0415 - servers run without it
        from pykvd.client.inputs import arguments  # noqa: PLC0415 - servers run without it

        limit = arguments.request_limit(self.members[0].config.max_request_bytes)
        return Client(self.endpoints, max_request_bytes=limit)

    def start(self) -> None:
        """Start all members that are not running, and wait until they serve.

        Raises the error of a member that fails to start, and TimeoutError if they elect no leader.
        """
        deadline = clocks.monotonic() + LEADER_TIMEOUT
        for member in self.members:
            member.begin()
        # Build the whole list instead of stopping at the first member that is not ready, so that
        # any member's error is raised at once. Otherwise members that need the failed one for a
        # majority would wait until the deadline.
        while False in [_has_started(member) for member in self.members]:
            if clocks.monotonic() > deadline:
                raise TimeoutError(f"the members elected no leader in {LEADER_TIMEOUT:g} s")
            # The members are all new, so one may campaign at once instead of waiting for an
            # election timeout.
            self.members[0].campaign()
            time.sleep(POLL_INTERVAL)

    def close(self) -> None:
        """End all members and remove their directories if they are temporary."""
        # Kill the members instead of stopping them, because a leader that stops waits for a
        # successor.
        for member in self.members:
            member.kill()
            member.close()
        if self._remove:
            self._remove()

    def leader(
        self, *, other_than: ClusterMember | None = None, timeout: Duration = LEADER_TIMEOUT
    ) -> ClusterMember:
        """Wait for a leader that a majority of all members follows, and return it.

        After a partition members follow the old leader for a moment; `other_than` skips it. Raises
        TimeoutError.
        """
        timeout = clocks.in_seconds(timeout)
        deadline = clocks.monotonic() + timeout
        while True:
            followed = [member.leader_id for member in self.members]
            for member in self.members:
                follows = 2 * followed.count(member.id) > len(self)
                if follows and member.leader_id == member.id and member is not other_than:
                    return member
            if clocks.monotonic() > deadline:
                raise TimeoutError(f"no majority follows a leader after {timeout:g} s")
            time.sleep(POLL_INTERVAL)

    def partition(self, *groups: Iterable[ClusterMember]) -> None:
        """Cut the links between groups of members; a member in no group is isolated.

        Clients still reach all members.
        """
        sides = [{member.id for member in group} for group in groups]
        for member in self.members:
            side = next((side for side in sides if member.id in side), {member.id})
            member.cut.clear()
            member.cut.update(other.id for other in self.members if other.id not in side)

    def heal(self) -> None:
        """Undo `partition`, resume paused members and start stopped ones."""
        for member in self.members:
            member.cut.clear()
            member.resume()
        self.start()


def _chosen_directory(config: Config | None) -> str | None:
    """The `data_dir` of a Config, unless that is only its default."""
    if config is None:
        return None
    # A Config that was renamed by `replace` keeps the default directory of its first name.
    is_default = config.data_dir in {f"{config.name}.etcd", Config().data_dir}
    return None if is_default and "data_dir" not in named_options(config) else config.data_dir


def _has_started(member: ClusterMember) -> bool:
    """Whether a member serves, or stays out because it was removed; raises if it has failed."""
    if member.running:
        return member.ready and not member.failure
    if isinstance(member.failure, RemovedError):
        return True
    raise member.failure or RuntimeError(STOPPED)


def _reserve(home: Path, size: int) -> Ports:
    """Reserve a client port and a peer port for each member.

    Members remember each other's addresses, so a directory that is used again keeps its ports.
    """
    file = home / PORTS_FILE
    if file.exists():
        known = json.loads(file.read_text())
        if len(known) != size:
            raise ValueError(f"size is {size}: the cluster in {home} has {len(known)} members")
    else:
        known = [(0, 0)] * size
    ports = [(ReservedPort(client), ReservedPort(peer)) for client, peer in known]
    numbers = [(client.number, peer.number) for client, peer in ports]
    durable.make_directory(home)
    durable.write_file(file, json.dumps(numbers).encode())
    return ports


def quick(config: Config) -> Config:
    """Shorten the election timeout, unless the configuration sets it."""
    default = Config()
    if (config.heartbeat_interval, config.election_timeout) != (
        default.heartbeat_interval,
        default.election_timeout,
    ):
        return config
    return replace(config, heartbeat_interval=HEARTBEAT_INTERVAL, election_timeout=ELECTION_TIMEOUT)


def _configs(config: Config, home: Path, ports: Sequence[tuple[int, int]]) -> Iterator[Config]:
    names = [f"n{number + 1}" for number in range(len(ports))]
    urls = [[URL.parse(f"http://{LOOPBACK}:{port}") for port in pair] for pair in ports]
    cluster = ",".join(f"{name}={peer}" for name, (_, peer) in zip(names, urls, strict=True))
    for name, (client, peer) in zip(names, urls, strict=True):
        yield replace(
            config,
            name=name,
            data_dir=str(home / name),
            listen_client_urls=(client,),
            advertise_client_urls=(client,),
            listen_peer_urls=(peer,),
            initial_advertise_peer_urls=(peer,),
            initial_cluster=cluster,
        )


def serve_cluster(
    size: int = 3, config: Config | None = None, *, data_dir: PathLike | None = None
) -> BackgroundCluster:
    """A cluster of servers in threads of this process; use it with `with`.

    Args:
        size: The number of members.
        config: Further flags for all members; the cluster sets names and addresses. By default
            elections take half a second.
        data_dir: A directory to keep the data in, synced; by default that of `config`, or else a
            temporary one.

    Raises:
        TypeError, ValueError: an argument cannot be used; the text names it.

    """
    check_arguments(config, data_dir)
    if not isinstance(size, int) or isinstance(size, bool):
        raise TypeError(f"size is {size!r}: expected a number of members")
    if size < 1:
        raise ValueError(f"size is {size}: expected at least 1 member")
    return BackgroundCluster(size, config, data_dir)
