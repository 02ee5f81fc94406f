"""Asks the processes at peer addresses for their reports, on which `startup_policy` decides.

The call is `Meet` with the kind `hello`, in JSON. A caller with data sends its own report along, so
the member that is called learns of the caller too.
"""

from __future__ import annotations

import asyncio
import json
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.cluster.autopilot.reports import InitialData, MemberState, Newcomer
from pykvd.cluster.discovery.srv import LookupFailed, lookup
from pykvd.cluster.peer import ask, wire
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files.oserrors import reason as system_reason
from pykvd.common.threads import in_thread
from pykvd.config.urls import URL, parse_address
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.membership import Member

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from pykvd.config import Config
    from pykvd.net.tls import TlsClient

#: Seconds that the process at a peer address may take to respond to a call.
TIMEOUT = 2.0

T = TypeVar("T")


class NotServedError(Exception):
    """Raised when the server at an address does not implement the peer call."""


class Survey:
    """Calls the addresses of --join and other peer URLs, to learn which members run there.

    `reasons` says by URL why the last calls failed.
    """

    def __init__(
        self,
        config: Config | None,
        tls: TlsClient | None,
        itself: Callable[[bytes], bytes] = bytes,
        timeout: float = TIMEOUT,
    ) -> None:
        """Set up the calls to the --join addresses in `config`, each limited by `timeout`.

        `itself` handles `Meet` at this member's own addresses.
        """
        self._config = config if config and config.join else None
        self._tls = tls
        self._itself = itself
        self._timeout = timeout
        self._addresses: dict[str, JoinAddress] = {}
        self.reasons: dict[str, str] = {}
        #: The URLs to which the addresses of --join resolved in the last round.
        self.listed: list[str] = []

    async def ask_all(
        self, own: MemberState | None = None, further: Iterable[str] = ()
    ) -> dict[str, Newcomer | MemberState | None]:
        """Return the report from each address of --join and each `further` URL, in that order."""
        self.reasons.clear()
        found = await find_addresses(self._config, self.reasons) if self._config else []
        self._addresses = {each.url: each for each in found}
        self.listed = list(self._addresses)
        join = self._config.join if self._config else ()
        hello = _hello(own, join)
        urls = list(dict.fromkeys((*self.listed, *further)))
        responses = await asyncio.gather(*(self._ask(url, hello) for url in urls))
        return dict(zip(urls, responses, strict=True))

    async def _ask(self, url: str, hello: bytes) -> Newcomer | MemberState | None:
        with suppress(NotServedError):
            return await self._at_peer_url(url, hello)
        with suppress(NotServedError):
            for peer_url in await self.call(url, methods.MEMBER_LIST.path, b"", _peer_urls) or ():
                if isinstance(response := await self._at_peer_url(peer_url, hello), MemberState):
                    self._addresses[url] = JoinAddress(peer_url, "")
                    return response
        return None

    async def _at_peer_url(self, url: str, hello: bytes) -> Newcomer | MemberState | None:
        return await self.call(url, wire.MEET, hello, _decode_response)

    async def call(
        self, url: str, path: str, payload: bytes, read: Callable[[bytes], T], limit: float = 0.0
    ) -> T | None:
        """Call an address and parse the response with `read`; return None if the call fails.

        The cause of a failure goes to `reasons`. Raises NotServedError if the server there does not
        implement the call.
        """
        target, server_name, is_own = self._addresses.get(url) or JoinAddress(url, "")
        limit = limit or self._timeout
        try:
            if is_own:
                return read(self._itself(payload))
            async with asyncio.timeout(limit):
                return read(
                    await ask(target, path, payload, limit, tls=self._tls, server_name=server_name)
                )
        except RpcError as error:
            if error.code == Code.UNIMPLEMENTED:
                raise NotServedError from None
            self.reasons[url] = error.message
        except OSError as error:
            self.reasons[url] = system_reason(error) or "no answer"
        except (ValueError, KeyError, TypeError) as error:
            self.reasons[url] = str(error) or "no answer"
        return None


class MeetCaller(NamedTuple):
    """The report and the --join addresses of a member with data that has called `Meet`."""

    state: MemberState
    join: Sequence[str]


def _hello(own: MemberState | None, join: Sequence[str]) -> bytes:
    return json.dumps({"kind": "hello", "join": join, "standing": own and as_json(own)}).encode()


def caller_of(hello: dict[str, Any]) -> MeetCaller | None:
    """Return the sender of a `hello` request, or None if the sender has no data.

    Raises ValueError, KeyError or TypeError for a malformed request.
    """
    if not hello.get("standing"):
        return None
    return MeetCaller(_decode_state(hello["standing"]), _texts(hello["join"]))


def as_json(state: MemberState) -> dict[str, object]:
    """Return a member's report as a JSON object, for a `hello` request or its response."""
    members = [each.encode().decode() for each in state.members]
    return state._asdict() | {
        "members": members,
        "removed": sorted(state.removed),
        "initial_data": state.initial_data and state.initial_data.to_fields(),
    }


def _decode_state(fields: dict[str, Any]) -> MemberState:
    index, term = map(int, fields["applied"])
    initial_data = fields.get("initial_data")
    return MemberState(
        cluster_id=int(fields["cluster_id"]),
        members=tuple(Member.decode(each) for each in fields["members"]),
        addresses=tuple((int(each), _texts(urls)) for each, urls in fields["addresses"]),
        member_id=int(fields["member_id"]),
        identity=str(fields["identity"]),
        former=_texts(fields["former"]),
        removed=frozenset(map(int, fields["removed"])),
        applied=(index, term),
        leader=int(fields["leader"]),
        token=str(fields.get("token", "")),
        nonce=int(fields.get("nonce", 0)),
        has_moved=bool(fields.get("has_moved")),
        has_served=bool(fields.get("has_served")),
        copies=_texts(fields.get("copies", ())),
        initial_data=InitialData.from_fields(initial_data) if initial_data else None,
    )


def _decode_response(data: bytes) -> Newcomer | MemberState:
    fields = json.loads(data)
    if "cluster_id" in fields:
        return _decode_state(fields)
    return Newcomer(
        BootstrapMember(fields["name"], _texts(fields["urls"])),
        fields["nonce"],
        has_seen_cluster=fields.get("has_seen_cluster", False),
    )


def _texts(items: Iterable[object]) -> tuple[str, ...]:
    return tuple(map(str, items))


def _peer_urls(data: bytes) -> list[str]:
    members = rpc.MemberListResponse.FromString(data).members
    return [url for member in members for url in member.peerURLs]


class JoinAddress(NamedTuple):
    """One resolved address of --join: a URL with an IP address, and the name for TLS to verify."""

    url: str
    server_name: str
    is_own: bool = False
    """Whether the address is this member's own. It is then not dialled, as that may fail."""


async def find_addresses(config: Config, failures: dict[str, str]) -> list[JoinAddress]:
    """Resolve --join to URLs without duplicates; the member's peer URL supplies missing parts.

    A name that does not resolve yet keeps its position. Errors of SRV look-ups are added to
    `failures`, by address.
    """
    found = await in_thread(lambda: [*_addresses(config, failures)])
    return list(dict.fromkeys(found))


def _addresses(config: Config, failures: dict[str, str]) -> Iterator[JoinAddress]:
    advertised = config.initial_advertise_peer_urls
    for address in config.join:
        try:
            urls = _urls(address, advertised[0])
        except LookupFailed as error:
            failures[address] = str(error)
            continue
        for url in urls:
            if url.is_unix:
                yield JoinAddress(str(url), "", url in advertised)
                continue
            is_named = any(_place(url) == _place(each) for each in advertised)
            for host in _resolved(url):
                bracketed = f"[{host}]" if ":" in host else host
                is_own = is_named or _listens_at(config, host, url.port)
                yield JoinAddress(f"{url.scheme}://{bracketed}:{url.port}", url.host, is_own)


def _place(url: URL) -> tuple[str, int | None]:
    return url.host.lower().removesuffix("."), url.port


def _listens_at(config: Config, host: str, port: int | None) -> bool:
    """Return whether a peer listener of this member accepts connections at this IP and port."""
    hosts = {each.host for each in config.listen_peer_urls if each.port == port}
    try:
        address = ip_address(host)
        if host in hosts or hosts.isdisjoint(("0.0.0.0", "::")):  # noqa: S104 - only compared
            return host in hosts
        # Connecting a UDP socket sends nothing, and shows whether the address is this machine's:
        # the route to a local address has that same address as its source.
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, port))
            return address.is_loopback or probe.getsockname()[0] == host
    except (OSError, ValueError):
        return False


def _urls(address: str, own: URL) -> list[URL]:
    """Return the URLs for one --join address, which may be an SRV name. Raises LookupFailed."""
    if not address.startswith("_"):
        return [parse_address(address, own)]
    service, _, domain = address.partition("._tcp.")
    hosts = lookup(service[1:], domain)
    # Sort the SRV targets by name and ignore weights and priorities: all members must get the same
    # order.
    return [URL.parse(f"{own.tcp_scheme}://{host.name}:{host.port}") for host in sorted(hosts)]


def _resolved(url: URL) -> list[str]:
    try:
        responses = socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return [url.host]
    return sorted({str(address[0]) for *_, address in responses})
