"""Three real etcd members whose peer connections pass through relays that can be cut."""

import re
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from pykvd.client import Client, EtcdError
from pykvd.client.values import Status
from tests.harness import Server, newest_etcd, wait_until
from tests.harness.listener import forward, listening

_SENDER = re.compile(rb"X-Server-From: (\w+)", re.IGNORECASE)


class EtcdMember(Server):
    """A member that its peers reach by a relay; `isolated` has the ids of members that are cut."""

    def __init__(self, home: Path, flags: Sequence[str], isolated: set[int]) -> None:
        super().__init__(newest_etcd()[1], home, flags)
        home.mkdir()
        self.id = 0
        self._isolated = isolated
        self._exits = ExitStack()
        self.peer_url = f"http://127.0.0.1:{self._exits.enter_context(listening(self._forward))}"
        self.client = self._exits.enter_context(Client(self.endpoint))

    def status(self) -> Status | None:
        """None while it does not answer."""
        with suppress(EtcdError):
            return self.client.maintenance.status(timeout=1)
        return None

    def close(self) -> None:
        self.kill()
        self._exits.close()

    def _forward(self, peer: socket.socket) -> None:
        senders: set[int] = set()

        def unless_cut(data: bytes) -> bytes:
            senders.update(int(sender, 16) for sender in _SENDER.findall(data))
            if {self.id, *senders} & self._isolated:
                raise ConnectionError
            return data

        forward(peer, self.peer_port, requests=unless_cut, answers=unless_cut)


class EtcdCluster:
    """The members, and the ids of those that are cut off from the others."""

    def __init__(self, members: list[EtcdMember], isolated: set[int]) -> None:
        self.members = members
        self.isolated = isolated

    def leader(self, among: Sequence[EtcdMember] = ()) -> EtcdMember:
        """Wait until these members, by default all, have a leader among them."""
        among = among or self.members
        found: list[EtcdMember] = []

        def agree() -> bool:
            leaders = {status and status.leader for status in (each.status() for each in among)}
            found[:] = [each for each in among if {each.id} == leaders]
            return bool(found)

        wait_until(agree, "a leader", pause=0.05)
        return found[0]

    def settle(self) -> None:
        """Wait until all members have applied the same log."""

        def is_settled() -> bool:
            statuses = [each.status() for each in self.members]
            indexes = {n for s in statuses if s for n in (s.raft_index, s.raft_applied_index)}
            return all(status and status.leader for status in statuses) and len(indexes) == 1

        wait_until(is_settled, "all members to apply the log", pause=0.05)


@contextmanager
def etcd_cluster(home: Path, flags: Sequence[str]) -> Iterator[EtcdCluster]:
    """A running cluster of the newest etcd that is installed."""
    isolated: set[int] = set()
    quick = ("--heartbeat-interval=50", "--election-timeout=500")
    with ExitStack() as stack:
        members = [EtcdMember(home / f"m{n}", (*quick, *flags), isolated) for n in range(3)]
        cluster = ",".join(f"{each.home.name}={each.peer_url}" for each in members)
        for each in members:
            stack.callback(each.close)
            each.flags += (
                f"--name={each.home.name}",
                f"--initial-advertise-peer-urls={each.peer_url}",
                f"--initial-cluster={cluster}",
            )
            each.spawn()
        for each in members:
            each.wait_ready()
            each.id = each.client.maintenance.status().member_id
        yield EtcdCluster(members, isolated)
