"""The Paxos acceptor of a bootstrap: responds to other empty members, and stores its promises.

Requests and responses are JSON objects. Every response has the member's name and URLs; the keys
`ballot` and `founders` (the initial members) belong to `autopilot.bootstrap`.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from typing import TYPE_CHECKING, Any, NoReturn

from pykvd.cluster.autopilot.bootstrap import (
    AcceptorState,
    Ballot,
    BootstrapMember,
    as_bootstrap_members,
)
from pykvd.cluster.autopilot.relations import OTHER_TOKEN, has_token, is_stranger
from pykvd.cluster.autopilot.reports import MemberState, Newcomer
from pykvd.cluster.autopilot.startup_policy import HAS_SEEN, Empty
from pykvd.cluster.discovery.survey import MeetCaller, caller_of
from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files import durable
from pykvd.store.datadir.known_cluster import KnownCluster

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from pykvd.net.transport import Call, Stream


class BootstrapAcceptor:
    """Handles the peer calls to a member without data, and acts as its Paxos acceptor.

    `chosen` has the initial members once they are agreed.
    """

    def __init__(
        self, initial_member: BootstrapMember, token: str, file: Path, join: Sequence[str] = ()
    ) -> None:
        """Set up the bootstrap's Paxos acceptor, which keeps its promises in `file`.

        Earlier promises are loaded from there.
        """
        self.initial_member = initial_member
        #: A random token that distinguishes this process from another process with the same name.
        self.nonce = secrets.token_hex(8)
        self.chosen: tuple[BootstrapMember, ...] = ()
        self.woken = asyncio.Event()
        self.known_cluster = KnownCluster(file.parent)
        #: The members with data that have called this member and can be asked to add it, by URL.
        self.callers: dict[str, MemberState] = {}
        self.token = token
        #: The identity of the cluster that removed this member, if the member set its data aside.
        self.removed_from: str | None = None
        self._join = set(join)
        self._path = file
        self.acceptor = self._read()

    def _read(self) -> AcceptorState:
        try:
            return AcceptorState.decode(self._path.read_bytes())
        except FileNotFoundError:
            return AcceptorState()

    def _remember(self, acceptor: AcceptorState) -> None:
        """Write the acceptor's state to disk before responding: a promise must survive a crash."""
        durable.make_directory(self._path.parent, 0o700)
        durable.write_file(self._path, acceptor.encode())
        self.acceptor = acceptor

    def disk(self, expected: int) -> Empty:
        """Return what this member has promised and seen, as input for `startup_policy`."""
        own = Newcomer(self.initial_member, self.nonce)
        value = self.acceptor.vote.initial_members
        refusal = self.known_cluster.refusal()
        return Empty(
            own,
            expected,
            self.token,
            self.chosen or value,
            bool(self.chosen),
            refusal,
            self.removed_from,
        )

    def request(self, kind: str, **fields: object) -> bytes:
        """Encode a `Meet` or `Join` request of this kind, with this member's cluster token."""
        return json.dumps({"kind": kind, "token": self.token, **fields}).encode()

    def serve(self, call: Call | None, payload: bytes) -> bytes:
        """Handle another member's `Meet` call: a hello, or a step of the bootstrap's Paxos."""
        del call
        try:
            request = json.loads(payload)
            response = self._respond(request)
        except (ValueError, TypeError, KeyError) as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"peer: malformed request: {error}") from None
        response |= {
            "name": self.initial_member.name,
            "urls": self.initial_member.urls,
            "nonce": self.nonce,
        }
        return json.dumps(response).encode()

    def refuse_stream(self, stream: Stream) -> NoReturn:
        """Refuse a Raft stream from a member that takes this empty member for its old peer."""
        handshake = wire.Handshake.parse(stream.metadata)
        # If the caller has another --initial-cluster-token, do not yet record that a cluster
        # exists. The caller also sends a status report (`hello`), which shows whether its cluster
        # is unrelated.
        if handshake.announcement.has_data and handshake.token in ("", self.token):
            self.known_cluster.note(f"member {handshake.sender:x} of it has called")
        raise RpcError(Code.UNIMPLEMENTED, "this member has no data")

    def _called_by(self, caller: MeetCaller) -> None:
        state = caller.state
        # If one side has the default --initial-cluster-token, the tokens prove nothing. Then only
        # equal --join addresses show that this member belongs to the caller's cluster.
        is_related = has_token(state, self.token) or self._join == set(caller.join)
        if is_stranger(state, self.token) or not is_related:
            return
        if state.has_data:
            self.known_cluster.note(f"member {state.member_id:x} of it has called")
        # Do not ask a caller with an entirely different --join to add this member. That caller came
        # here only because a member of its own cluster once had this address.
        if not self._join.isdisjoint(caller.join):
            urls = dict(state.addresses).get(state.member_id, ())
            self.callers |= dict.fromkeys(urls, state)

    def _respond(self, request: dict[str, Any]) -> dict[str, Any]:
        kind = request["kind"]
        if kind == "hello":
            if caller := caller_of(request):
                self._called_by(caller)
            return {"has_seen_cluster": bool(self.known_cluster.refusal())}
        if request["token"] != self.token:
            raise RpcError(Code.FAILED_PRECONDITION, OTHER_TOKEN)
        if kind == "chosen":
            self.chosen = as_bootstrap_members(request["founders"])
            self.woken.set()
            return {}
        if self.known_cluster.refusal():
            raise RpcError(Code.FAILED_PRECONDITION, HAS_SEEN)
        ballot = Ballot(*request["ballot"])
        if kind == "prepare":
            acceptor = self.acceptor.promise(ballot)
        elif kind == "accept":
            acceptor = self.acceptor.accept(ballot, as_bootstrap_members(request["founders"]))
        else:
            raise ValueError(f"unknown kind {kind}")
        if acceptor:
            self._remember(acceptor)
        return {
            "ok": acceptor is not None,
            "promised": self.acceptor.promised,
            "vote": self.acceptor.vote,
        }
