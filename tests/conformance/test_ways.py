"""The same random requests to a member's own port and through every other way in.

`PYKVD_CONFORMANCE_SEED` replays a run, `PYKVD_CONFORMANCE_N` sets the number of steps.
"""

import copy
import random
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import pytest

from pykvd.common.etcd.keyrange import prefix_end
from pykvd.pb import rpc_pb2
from tests.conformance.auth_requests import auth_episode
from tests.conformance.duel import QUICK_HASHES, Duel
from tests.conformance.episodes import EPISODE, SEED, STEPS
from tests.conformance.generate import unary_episode
from tests.conformance.play import Answer
from tests.conformance.steps import Call, Cancel, Create, Progress, Reset, Step
from tests.conformance.universe import EVERYTHING
from tests.conformance.watch_requests import watch_episode
from tests.harness import PYKVD, Client, methods, running
from tests.harness.ways import NAMESPACE, Way, entrance

WAYS = [way for way in Way if way is not Way.MEMBER]
PATIENCE = 60.0
#: Keys just before and after the namespace, and the namespace's own name.
NEIGHBOURS = (NAMESPACE[:-1], NAMESPACE, prefix_end(NAMESPACE), b"a")


class Administered(Client):
    """A client of a namespace, whose cluster, users and roles are managed at the member."""

    def __init__(self, endpoint: str, member: Client) -> None:
        super().__init__(endpoint)
        self._member = member

    def call(self, method, request=None, *rest):
        managing = any(name in method.path for name in ("Auth/", "Cluster/", "Maintenance/"))
        if not managing or method is methods.AUTHENTICATE:
            return super().call(method, request, *rest)
        sent = copy.deepcopy(request)
        if method in {methods.ROLE_GRANT, methods.ROLE_REVOKE}:
            span = sent.perm if method is methods.ROLE_GRANT else sent
            if span.key:
                end = span.range_end and NAMESPACE + span.range_end
                span.key = NAMESPACE + span.key
                span.range_end = prefix_end(NAMESPACE) if span.range_end == EVERYTHING else end
        reply = self._member.call(method, sent, *rest)
        for span in getattr(reply, "perm", ()):
            span.key = span.key.removeprefix(NAMESPACE)
            end = span.range_end.removeprefix(NAMESPACE)
            span.range_end = EVERYTHING if end == prefix_end(NAMESPACE) else end
        return reply


def cached_read(reference: Answer, ours: Answer) -> tuple[Answer, Answer]:
    """A proxy may answer a serializable read from its cache, with the header of that time."""
    read = isinstance(ours.reply, rpc_pb2.RangeResponse) and ours.request.serializable
    if read and isinstance(reference.reply, rpc_pb2.RangeResponse):
        header = ours.reply.header
        header.revision = max(header.revision, reference.reply.header.revision)
    return reference, ours


def close_deletes(txn: rpc_pb2.TxnRequest) -> None:
    """Give open-ended deletes an end, as a namespace does: they may then not overlap a put."""
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_txn"):
            close_deletes(op.request_txn)
        elif op.request_delete_range.range_end == EVERYTHING:
            op.request_delete_range.range_end = b"\xff" * 9


def possible(way: Way, steps: list[Step]) -> list[Step]:
    """Leave out what a way does not offer: hashes of all keys, later requests of a JSON stream."""
    if way is Way.NAMESPACE:
        for step in steps:
            if isinstance(step, Call) and step.method is methods.TXN:
                close_deletes(step.request)
        return [s for s in steps if not (isinstance(s, Call) and s.method is methods.HASH_KV)]
    if way is Way.JSON:
        for step in steps:
            if isinstance(step, Create):
                step.request.watch_id = 0
        return [step for step in steps if not isinstance(step, Cancel | Progress)]
    return steps


def put(client: Client, *keys: bytes) -> None:
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key)) for key in keys]
    client.call(methods.TXN, rpc_pb2.TxnRequest(success=puts))


@contextmanager
def duel_with(way: Way) -> Iterator[Duel]:
    with ExitStack() as stack:
        reference = stack.enter_context(running(PYKVD, [QUICK_HASHES]))
        subject = stack.enter_context(entrance(PYKVD, way, [QUICK_HASHES]))
        one = stack.enter_context(Client(reference.endpoint))
        member = stack.enter_context(Client(subject.server.endpoint))
        neighbours = NEIGHBOURS if subject.prefix else ()
        other = Administered(subject.endpoint, member) if subject.prefix else subject.connect()
        put(one, b"first")
        put(member, subject.prefix + b"first", *neighbours)
        rules = (cached_read,) if subject.endpoint != member.endpoint else ()
        duel = Duel(one, stack.enter_context(other), True, PATIENCE, rules)
        duel.players[1].streaming = way not in {Way.JSON, Way.WEBSOCKET}  # no RangeStream
        yield stack.enter_context(closing(duel))
        for key in neighbours:
            assert member.call(methods.RANGE, rpc_pb2.RangeRequest(key=key)).kvs[0].version == 1


def run(way: Way, total: int) -> None:
    print(f"PYKVD_CONFORMANCE_SEED={SEED} PYKVD_CONFORMANCE_N={total}")
    with duel_with(way) as duel:
        for generate in (unary_episode, watch_episode, auth_episode):
            for number in range(-(-total // EPISODE)):
                rng = random.Random(f"{SEED}/{way}/{number}")
                steps = possible(way, [Reset(), *generate(rng, min(EPISODE, total))])
                if found := duel.play(steps):
                    recent = "\n".join(map(str, steps[: found.index + 1][-10:]))
                    pytest.fail(f"episode {number}:\n{recent}\n{found.text}", pytrace=False)


@pytest.mark.parametrize("way", [Way.JSON, Way.PROXY, Way.NAMESPACE])
def test_random_requests_get_the_same_responses_through_every_gateway_and_proxy(way: Way) -> None:
    run(way, STEPS or 100)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("way", WAYS)
def test_many_random_requests_get_the_same_responses_through_every_gateway_and_proxy(
    way: Way,
) -> None:
    run(way, STEPS or 1500)
