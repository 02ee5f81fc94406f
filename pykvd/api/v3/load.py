"""Overview.Top and Overview.Slow: which clients cause the load of the members."""

import asyncio
from collections.abc import MutableSequence
from heapq import nlargest
from typing import Final, TypeVar

from google.protobuf.message import Message

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.api.v3.overview import MEMBER_TIMEOUT_S
from pykvd.api.v3.tasks import CallTasks
from pykvd.api.v3.watch import WatchService
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.observation.usage import (
    Grouping,
    UsageSample,
    by_client,
    by_prefix,
    by_user,
)
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.fairqueue import SECOND_COST
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import pykvd_pb2 as pb
from pykvd.store.apply.applier import Applier

R = TypeVar("R", bound=Message)

#: The peer calls that collect the load and the slow requests of other members.
TOP: Final = "top"
SLOW: Final = "slow"
MAX_MILLISECONDS: Final = 60_000
MAX_DEPTH: Final = 16
#: The most rows that one member reports, and that the merged response contains.
MAX_LIMIT: Final = 1000
#: The most load samples that may run at once on a member; each adds to the cost of every request.
MAX_SAMPLES: Final = 8
#: The number of watches that a load sample counts in one iteration of the event loop.
COUNTED_TOGETHER: Final = 1000


class LoadService:
    """Serves Overview.Top and Overview.Slow; the called member collects from all members."""

    def __init__(
        self,
        member_id: int,
        applier: Applier,
        peers: Peers,
        timings: RequestTimings,
        access: Access,
        watches: WatchService,
    ) -> None:
        self._member_id = member_id
        self._applier = applier
        self._peers = peers
        self._timings = timings
        self._access = access
        self._watches = watches
        self._tasks = CallTasks()
        peers.serve(TOP, self._sample)
        peers.serve(SLOW, self._last_slow)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {methods.OVERVIEW_TOP: self.top, methods.OVERVIEW_SLOW: self.slow}

    def top(self, call: Call, payload: bytes) -> None:
        """Sample the load of all members for a while, and return its sums."""
        check = self._access.require_lasting_admin(call, "top")
        request = decode(pb.TopRequest, payload)
        _grouping(request)
        seconds = _seconds(request)
        limit = _limit(request.limit)

        async def work() -> None:
            response = pb.TopResponse(milliseconds=round(seconds * 1000))
            answers = await self._ask_all(TOP, payload, seconds, pb.TopResponse, response.silent)
            check()
            sums: dict[str, pb.Usage] = {}
            for member, answer in answers:
                for row in answer.rows:
                    total = sums.setdefault(row.name, pb.Usage(name=row.name))
                    total.requests += row.requests
                    total.bytes += row.bytes
                    total.time_us += row.time_us
                    total.watches += row.watches
                    total.members.append(member)
            response.rows.extend(nlargest(limit, sums.values(), key=_weight))
            self._reply(call, response)

        self._tasks.run_while_wanted(call, work())

    async def _sample(self, payload: bytes) -> bytes:
        request = decode(pb.TopRequest, payload)
        usage = self._timings.usage
        if len(usage.samples) >= MAX_SAMPLES:
            raise Failure.TOO_MANY_REQUESTS.error()
        try:
            with usage.sampling(_grouping(request)) as sample:
                self._watches.follow_sampling()
                await asyncio.sleep(_seconds(request))
        finally:
            self._watches.follow_sampling()
        await self._count_watches(sample)
        rows = [
            pb.Usage(
                name=name,
                requests=row.requests,
                bytes=row.bytes,
                time_us=round(row.seconds * 1e6),
                watches=row.watches,
            )
            for name, row in sample.rows.items()
        ]
        rows = nlargest(MAX_LIMIT, rows, key=_weight)
        return pb.TopResponse(rows=rows).SerializeToString()

    async def _count_watches(self, sample: UsageSample) -> None:
        for number, (peer, user, key) in enumerate(self._watches.watched(), 1):
            sample.row(peer, user, key).watches += 1
            if number % COUNTED_TOGETHER == 0:
                await asyncio.sleep(0)

    def slow(self, call: Call, payload: bytes) -> None:
        """Return the last slow requests of all members."""
        self._access.require_admin(call, "slow")
        limit = _limit(decode(pb.SlowRequestsRequest, payload).limit)

        async def work() -> None:
            response = pb.SlowRequestsResponse()
            kind = pb.SlowRequestsResponse
            found = []
            for member, answer in await self._ask_all(SLOW, b"", 0.0, kind, response.silent):
                for each in answer.requests:
                    each.member = member
                    found.append(each)
            response.requests.extend(sorted(found, key=lambda each: each.time_ns)[-limit:])
            self._reply(call, response)

        self._tasks.run_while_wanted(call, work())

    async def _last_slow(self, _payload: bytes) -> bytes:
        last = self._timings.slow_log.last
        found = (pb.SlowRequest(time_ns=time_ns, **slow._asdict()) for time_ns, slow in last)
        return pb.SlowRequestsResponse(requests=found).SerializeToString()

    async def _ask_all(
        self,
        kind: str,
        payload: bytes,
        seconds: float,
        reply: type[R],
        silent: MutableSequence[str],
    ) -> list[tuple[str, R]]:
        """Call every member, allowing `seconds` for its work; return the names and responses.

        The names of members whose call failed are added to `silent`.
        """

        async def ask(member_id: int) -> bytes | None:
            try:
                return await self._peers.call(member_id, kind, payload, seconds + MEMBER_TIMEOUT_S)
            except RpcError:
                if member_id == self._member_id:
                    raise
                return None

        members = [member.id for member in self._applier.membership.in_order()]
        answers = await asyncio.gather(*map(ask, members))
        named = list(zip(map(self._peers.name_of, members), answers, strict=True))
        silent.extend(name for name, response in named if response is None)
        return [
            (name, reply.FromString(response)) for name, response in named if response is not None
        ]

    def _reply(self, call: Call, response: Message) -> None:
        call.reply(self._applier.present_header() + response.SerializeToString())


def _weight(row: pb.Usage) -> tuple[float, int, int]:
    """Return the sort key of a load report's row: its time plus its bytes converted to time.

    The conversion is the one that the fair queue of clients uses.
    """
    return row.time_us / 1e6 + row.bytes / SECOND_COST, row.watches, row.requests


def _invalid(text: str) -> RpcError:
    return RpcError(Code.INVALID_ARGUMENT, f"pykvd: {text}")


def _grouping(request: pb.TopRequest) -> Grouping:
    if not 0 <= request.depth <= MAX_DEPTH:
        raise _invalid(f"the depth of prefixes must be between 1 and {MAX_DEPTH}")
    match request.by:
        case pb.TopRequest.CLIENT:
            return by_client
        case pb.TopRequest.USER:
            return by_user
        case pb.TopRequest.PREFIX:
            return by_prefix(request.depth or 2)
    raise _invalid("the load can be shown by CLIENT, USER or PREFIX")


def _seconds(request: pb.TopRequest) -> float:
    if not 0 <= request.milliseconds <= MAX_MILLISECONDS:
        raise _invalid(f"a sample takes at most {MAX_MILLISECONDS // 1000} seconds")
    return request.milliseconds / 1000 or 1.0


def _limit(limit: int) -> int:
    if not 0 <= limit <= MAX_LIMIT:
        raise _invalid(f"the limit must be between 1 and {MAX_LIMIT}")
    return limit or 20
