"""Clients take turns for the log: counted in entries and bytes, on a node with a held disk."""

import asyncio
from functools import partial
from itertools import chain, repeat
from math import inf
from types import SimpleNamespace

import pytest

from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.observation import request_timings
from pykvd.cluster.node.write import backlog, proposal
from pykvd.cluster.node.write.backlog import DEBT_MAX, HOLD_ABOVE
from pykvd.cluster.node.write.entry_limit import ENTRY_COST_MAX, ENTRY_COST_MIN, EntryLimit
from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import Identity
from tests.unit.cluster.node.running import CONFIG, HeldLog, start_node, turn

GREEDY, QUIET = "10.0.0.1:1", "10.0.0.2:1"
LARGE = 100_000


class Waiter:
    def __init__(self, peer):
        self.peer, self.done, self.error = peer, False, None

    def reply(self, _message):
        self.done = True

    def fail(self, _code, message):
        self.done, self.error = True, message


async def held_node(directory, config=CONFIG):
    """A node whose steps do not depend on real time."""
    machine = THIS_MACHINE._replace(apply_stopwatch=lambda: 0.0)
    node, _ = await start_node(directory, HeldLog, machine=machine, config=config)
    node.timings.charge = lambda *_: None
    node.writes.proposals._limit = SimpleNamespace(
        cost=ENTRY_COST_MIN,
        paced_cost=0,
        probe_at=inf,
        observe=lambda *_, **__: None,
        sample=lambda *_: None,
    )
    node.log.held = []
    return node


@pytest.fixture
async def node(tmp_path):
    node = await held_node(tmp_path, CONFIG._replace(election_timeout=600.0))
    yield node
    node.close()


def send(node, peer, command, request, user=""):
    waiter = Waiter(peer)
    caller = Identity(user, 1) if user else None
    node.writes.proposals.propose(
        command, request.SerializeToString(), request, waiter, caller=caller
    )
    return waiter


def put(node, peer, size=1, user=""):
    return send(node, peer, Command.PUT, rpc.PutRequest(key=b"k", value=bytes(size)), user)


async def sync_until(node, waiter):
    """Finish one sync after the other until `waiter` is answered; returns their number."""
    syncs = 0
    await turn()
    while not waiter.done:
        node.log.held.pop(0)()
        syncs += 1
        await turn()
    return syncs


@pytest.mark.parametrize("quiet", [QUIET, "10.0.0.1:2"])
async def test_a_quiet_clients_write_waits_only_for_in_flight_entries_not_a_greedy_backlog(
    node, quiet
):
    greedy = [put(node, GREEDY, LARGE) for _ in range(60)]
    await turn()
    assert await sync_until(node, put(node, quiet)) <= 3
    assert sum(each.done for each in greedy) <= 3 * (ENTRY_COST_MIN // LARGE + 1)
    await sync_until(node, greedy[-1])
    assert all(each.done and not each.error for each in greedy)


@pytest.mark.parametrize("by", ["address", "user"])
async def test_a_client_with_more_connections_gets_no_larger_share_of_writes(node, by):
    def connection(number):
        return f"10.0.0.1:{number}" if by == "address" else f"10.0.1.{number}:1"

    users = ("many", "one") if by == "user" else ("", "")
    many = [put(node, connection(number), LARGE, users[0]) for number in range(40)]
    one = [put(node, QUIET, LARGE, users[1]) for _ in range(10)]
    await sync_until(node, one[-1])
    assert sum(each.done for each in many) <= 13


async def test_lease_revokes_overtake_queued_puts_without_starving_other_clients(node):
    puts = [put(node, GREEDY, LARGE) for _ in range(30)]
    await turn()
    revoke = rpc.LeaseRevokeRequest(ID=1)
    assert await sync_until(node, send(node, GREEDY, Command.LEASE_REVOKE, revoke)) <= 3
    flood = [send(node, GREEDY, Command.LEASE_REVOKE, revoke) for _ in range(3000)]
    assert await sync_until(node, put(node, QUIET)) <= 3
    assert not flood[-1].done
    assert not puts[-1].done


async def test_only_the_client_with_a_large_backlog_is_throttled_and_only_until_it_drains(node):
    greedy = [put(node, GREEDY, 1 << 19) for _ in range(2 * HOLD_ABOVE >> 19)]
    put(node, QUIET)
    await turn()
    assert list(node.scheduler.held) == [GREEDY]
    await sync_until(node, greedy[-4])
    assert not node.scheduler.held


async def test_one_request_of_the_maximum_size_does_not_throttle_its_client(node):
    for port in range(100):
        put(node, f"10.0.0.1:{port}", LARGE)
    put(node, QUIET, CONFIG.max_request_bytes - 100)
    await turn()
    assert not node.scheduler.held


async def test_above_the_backlog_limit_only_the_greedy_client_is_refused(node, monkeypatch):
    monkeypatch.setattr(backlog, "REFUSE_ABOVE", 4 << 20)
    greedy = [put(node, GREEDY, 1 << 19) for _ in range(30)]
    others = [put(node, f"10.0.0.1:{port}", 1 << 19) for port in range(2, 30)]
    await sync_until(node, others[-1])
    fitting = ((HOLD_ABOVE + (4 << 20)) >> 19) - 1
    refused = [Failure.TOO_MANY_REQUESTS.text] * (30 - fitting)
    assert [each.error for each in greedy] == [None] * fitting + refused
    assert not any(each.error for each in others)


async def test_backlogged_writes_time_out_only_when_raft_entries_stop_being_committed(node):
    proposals, now = node.writes.proposals, asyncio.get_running_loop().time
    greedy = [put(node, GREEDY, LARGE) for _ in range(30)]
    await sync_until(node, greedy[0])
    proposals.backlog.remove(lambda each: bool(setattr(each, "since", -1e9)))  # only ages them
    proposals.tick(now())
    assert not greedy[-1].done
    proposals.tick(now() + node.local.config.request_timeout + 1)
    assert greedy[-1].error == "context deadline exceeded"
    assert not proposals.backlog


@pytest.mark.parametrize("quiet", [QUIET, "10.0.0.1:99"])
async def test_one_slow_command_delays_its_clients_next_commands_only_briefly(node, quiet):
    busy = [put(node, f"10.0.0.1:{port}", LARGE) for _ in range(8) for port in range(20)]
    request = rpc.DeleteRangeRequest(key=b"a", range_end=b"b")
    delete = send(node, quiet, Command.DELETE_RANGE, request)
    proposal = node.writes.proposals._batch[-1]
    await sync_until(node, delete)
    node.writes.proposals.backlog.charge(proposal, 5.0, 1)
    passed = []
    for _ in range(3):
        before = sum(each.done for each in busy)
        await sync_until(node, send(node, quiet, Command.TXN, rpc.TxnRequest()))
        passed.append(sum(each.done for each in busy) - before)
    # A turn of each other connection, and the entries in flight.
    usual = 20 + 3 * (ENTRY_COST_MIN // LARGE + 1)
    assert passed[0] <= usual + DEBT_MAX // LARGE
    assert max(passed[1:]) <= usual
    assert not all(each.done for each in busy)


async def test_commands_that_are_slow_to_apply_use_up_their_clients_fair_share_sooner(node):
    request = rpc.DeleteRangeRequest(key=b"a", range_end=b"b")
    deletes = [send(node, GREEDY, Command.DELETE_RANGE, request) for _ in range(100)]
    proposals = node.writes.proposals
    proposals.backlog.charge(proposals._batch[0], 1000.0, 1)
    await turn()
    assert await sync_until(node, put(node, QUIET)) <= 3
    assert sum(each.done for each in deletes) <= 3


async def test_a_single_slow_command_is_proposed_at_once_but_a_series_queues_behind_other_clients(
    node,
):
    proposals, request = node.writes.proposals, rpc.DeleteRangeRequest(key=b"a", range_end=b"b")
    lone = send(node, GREEDY, Command.DELETE_RANGE, request)
    proposals.backlog.charge(proposals._batch[0], 1000.0, 1)
    await sync_until(node, lone)
    deletes, waiting = [], []
    for _ in range(30):
        deletes.append(send(node, GREEDY, Command.DELETE_RANGE, request))
        await turn()
        waiting.append(len(proposals.backlog))
    # One waiting command stays out of the backlog; both enter it when a second one arrives.
    assert next(filter(None, waiting), 0) == 2
    assert await sync_until(node, put(node, QUIET)) <= 4
    assert sum(each.done for each in deletes) <= 4


async def test_a_greedy_clients_writes_are_throttled_while_backend_commits_lag_behind(
    node, monkeypatch
):
    monkeypatch.setattr(proposal, "UNCOMMITTED_BYTES_SLOW", -1)
    proposals, now = node.writes.proposals, asyncio.get_running_loop().time
    node.log.held = None
    proposals.tick(now())
    ticks = proposals._ticks
    greedy = [put(node, GREEDY, LARGE) for _ in range(60)]
    quiet = put(node, QUIET)
    proposals.tick(now())
    await turn()
    assert quiet.done
    assert sum(each.done for each in greedy) <= 3 * (proposals._ticks - ticks)


@pytest.mark.parametrize("in_turn", [1, 2], ids=["round trip", "sync"])
def test_raft_batches_grow_on_a_high_latency_link_and_shrink_when_queueing_delay_rises(in_turn):
    limit = EntryLimit(1 << 20)
    limit.sample(0.0, 0.001, 0)
    for now in (1.0, 1.2, 1.4):
        assert limit.probe_at <= now
        limit.sample(now, 0.2, 0)
    for _ in range(5):
        limit.observe(in_turn * (0.2 + limit.cost / 1e9), limit.cost, full=True)
    assert limit.cost == ENTRY_COST_MAX
    for _ in range(5):
        limit.observe(1.0, limit.cost, full=True)
    assert limit.cost == ENTRY_COST_MIN


@pytest.mark.parametrize("samples", [[0.2, 0.2], [0.014] * 9], ids=["hiccup", "busy CPU"])
def test_brief_or_small_latency_rises_do_not_raise_the_size_limit_of_raft_batches(samples):
    limit = EntryLimit(1 << 20)
    limit.sample(0.0, 0.001, 0)
    for seconds in samples:
        limit.sample(1.0, seconds, 0)
    limit.observe(0.02, limit.cost, full=True)
    assert limit.cost == ENTRY_COST_MIN


def test_proposals_are_paced_only_while_commit_latency_shows_a_slow_disk_or_link():
    limit = EntryLimit(1 << 20)
    assert not limit.paced_cost
    limit.sample(0.0, 0.04, 0)
    assert limit.pace == 0.005
    assert 100_000 < limit.paced_cost < 200_000
    limit.observe(0.11, 1000, full=False)
    assert not limit.paced_cost
    limit.observe(0.08, 1000, full=False)
    assert limit.paced_cost
    limit.observe(0.004, 1000, full=False)
    assert not limit.paced_cost


async def test_writes_batched_into_one_raft_entry_are_each_audit_logged_with_their_own_client(
    tmp_path, caplog
):
    node = await held_node(tmp_path, CONFIG._replace(audit_writes=True, election_timeout=600.0))
    caplog.set_level("INFO", "pykvd.audit")
    put(node, GREEDY)
    send(node, "10.0.0.3:1", Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"absent"))
    assert await sync_until(node, put(node, QUIET)) == 1
    node.close()
    lines = [each.msg.fields for each in caplog.records if each.name == "pykvd.audit"]
    assert [(each["peer"], each["revision"]) for each in lines] == [(GREEDY, 2), (QUIET, 3)]


async def test_a_clients_read_is_served_ahead_of_another_clients_backlog_of_slow_reads(node):
    now, order = [0.0], []
    node.log.held = None
    node.scheduler.clock = lambda: now[0]

    def read(waiter):
        now[0] += 0.002
        order.append(waiter.peer)
        return b""

    waiters = [Waiter(peer) for peer in [GREEDY] * 50 + [QUIET]]
    for waiter in waiters:
        waiter.metadata = {}
        node.reads.read_later(waiter, partial(read, waiter))
    while not all(each.done for each in waiters):
        await turn()
    assert order.index(QUIET) <= 5


async def test_a_stopping_leader_completes_all_queued_writes(node):
    node.log.held = None
    greedy = [put(node, GREEDY, LARGE) for _ in range(30)]
    await node.leader.resign()
    assert all(each.done and not each.error for each in greedy)


async def test_apply_time_of_a_raft_batch_is_charged_to_its_client_together_with_its_command_count(
    node, monkeypatch
):
    times = chain([0.0], repeat(0.1))  # the first command takes 0.1 s
    monkeypatch.setattr(request_timings, "perf_counter", lambda: next(times))
    charged = []
    node.timings.charge = lambda proposal, *cost: charged.append((proposal.peer, *cost))
    grants = [rpc.LeaseGrantRequest(ID=number, TTL=100) for number in range(1, 101)]
    waiters = [send(node, GREEDY, Command.LEASE_GRANT, each) for each in grants]
    await sync_until(node, waiters[-1])
    assert charged == [(GREEDY, 0.1, 100)]


async def test_a_large_lease_revoke_and_a_large_put_go_into_separate_raft_entries(node):
    """With the highest --max-request-bytes no peer would accept the two together."""
    padding = rpc.PutRequest(value=bytes(2 * ENTRY_COST_MIN)).SerializeToString()
    revoke = send(node, GREEDY, Command.LEASE_REVOKE, rpc.LeaseRevokeRequest.FromString(padding))
    large = put(node, QUIET, 2 * ENTRY_COST_MIN)
    before = node.committer.index
    await sync_until(node, revoke)
    await sync_until(node, large)
    assert node.committer.index == before + 2


async def test_writes_by_a_user_with_a_huge_name_are_not_batched_into_one_oversized_raft_entry(
    node,
):
    """Each command carries it; 65 MiB of them would reach no peer."""
    before = node.committer.index
    waiters = [put(node, QUIET, user="n" * ENTRY_COST_MIN) for _ in range(8)]
    await sync_until(node, waiters[-1])
    assert node.committer.index == before + 8
