"""When a write with an identity is repeated, and with which ticket."""

import pytest

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.transport import CallError
from pykvd.common.etcd.methods import PLAIN, WRITES_BEGIN
from pykvd.common.status import ANSWER_DROPPED, FORGOTTEN, Code
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import Ticket, WriteRequest
from tests.unit.client.network import LOST, REFUSED
from tests.unit.client.plans import Clock, play

NO_SERVICE = CallError(Code.UNIMPLEMENTED, "unknown service")


class Cluster:
    """Gives ever newer tickets. Writes get the `answers`, and then succeed."""

    def __init__(self):
        self.clock, self.tickets, self.answers, self.writes = Clock(), 0, [], []
        self.engine = Engine(Pool("ab"), clock=self.clock, identifies=True)

    def __call__(self, step):
        if step.path == WRITES_BEGIN:
            self.tickets += 1
            return Ticket(epoch=1, since=self.tickets).SerializeToString()
        assert step.path in PLAIN, "it was sent without its identity"
        self.writes.append(WriteRequest.FromString(step.request))
        return self.answers.pop(0) if self.answers else b""

    def put(self, *answers, **options):
        self.answers, self.writes = list(answers), []
        play(self.engine.call(methods.PUT, rpc.PutRequest(key=b"k"), **options), self, self.clock)


@pytest.fixture
def cluster():
    """Its client has a ticket of each endpoint."""
    made = Cluster()
    for endpoint in "ab":
        made.put(endpoint=endpoint)
    assert made.tickets == 2
    return made


@pytest.mark.parametrize("then", [LOST, REFUSED, NO_SERVICE])
def test_a_retried_write_keeps_the_same_deduplication_id(cluster, then):
    """With a newer ticket, a member that has dropped the receipt would apply it again."""
    cluster.put(LOST, then)
    assert len({(each.writer, each.sequence, each.since) for each in cluster.writes}) == 1
    assert [each.doubted for each in cluster.writes] == [False, True, True]


def test_a_write_retried_a_minute_later_keeps_the_start_position_of_its_deduplication_window(
    cluster,
):
    def slowly(step):
        cluster.clock.now += 60
        return cluster(step)

    cluster.answers, cluster.writes = [LOST], []
    play(cluster.engine.call(methods.PUT, rpc.PutRequest(), 600), slowly, cluster.clock)
    first, second = cluster.writes
    assert first.since == second.since


@pytest.mark.parametrize("text", [FORGOTTEN, ANSWER_DROPPED])
def test_write_retries_stop_as_maybe_applied_once_the_servers_deduplication_record_is_gone(
    cluster, text
):
    with pytest.raises(errors.Unavailable, match=text) as raised:
        cluster.put(LOST, CallError(Code.UNAVAILABLE, text))
    assert (len(cluster.writes), raised.value.maybe_applied) == (2, True)


def test_a_write_known_not_to_be_applied_is_retried_with_a_new_deduplication_id(cluster):
    cluster.put(CallError(Code.UNAVAILABLE, FORGOTTEN))
    first, second = cluster.writes
    assert (first.writer != second.writer, second.since, second.doubted) == (True, 3, False)


def test_a_write_still_gets_a_deduplication_id_after_the_request_for_that_id_fails_twice():
    cluster, losses = Cluster(), [LOST, REFUSED]
    plan = cluster.engine.call(methods.PUT, rpc.PutRequest())
    play(plan, lambda step: losses.pop() if losses else cluster(step), cluster.clock)
    assert len(cluster.writes) == 1
