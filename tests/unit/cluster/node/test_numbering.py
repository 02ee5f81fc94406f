"""After a crash, a member's numbers do not depend on what its clock says."""

from random import Random

import pytest

from pykvd.api.v3.in_process import InProcessServices
from pykvd.api.v3.services import make_services
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.responder import FutureResponder
from pykvd.common.etcd.methods import LEASE_GRANT
from pykvd.config import Config
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import ConfChange, EntryKind
from pykvd.server.wiring import make_space
from pykvd.store.apply.commands import decode_batch_head
from pykvd.store.membership import Action, Member, MemberChange
from pykvd.store.wal import EntryRecord
from tests.unit.cluster.node.running import CONFIG, HeldLog, put, start_node, turn


def machine(time_ns, seed):
    return Machine(time_ns=lambda: time_ns, rng=Random(seed))


@pytest.mark.parametrize("seeds", [(1, 2), (2, 1)])
async def test_proposals_replayed_after_a_crash_do_not_free_in_flight_slots_of_new_proposals(
    tmp_path, seeds
):
    config = CONFIG._replace(batch_interval=600.0)
    node, _ = await start_node(tmp_path, machine=machine(2 * 10**18, seeds[0]), config=config)
    await put(node, b"only in the log")
    node.close()
    node, _ = await start_node(tmp_path, HeldLog, machine=machine(10**18, seeds[1]))
    try:
        node.log.held = []
        for _ in range(30):
            put(node, b"key").add_done_callback(lambda answer: answer.exception())
            await turn()
        assert node.writes.proposals.queued
    finally:
        node.close()


async def numbers(directory, seed):
    """Those of a lease, the batches and a change of members, under a clock that never moves."""
    records = []

    class KeptLog(HeldLog):
        def submit(self, submitted, done):
            records.extend(
                each for each in submitted if isinstance(each, EntryRecord) and each.data
            )
            done()

    node, _ = await start_node(directory, KeptLog, machine=machine(10**18, seed))
    services = make_services(node, Config(), directory, make_space(node, 0))
    try:
        granted = FutureResponder()
        calls = InProcessServices(services, max_message_bytes=100)
        calls.call(LEASE_GRANT.path, b"", {}, None, granted.reply)
        found = {rpc.LeaseGrantResponse.FromString(await granted.future).ID}
        await node.reconfigurer.change(Action.UPDATE, Member(1, "", ("http://127.0.0.1:1",)))
    finally:
        services.stop()
        node.close()
    for each in records:
        if each.kind == EntryKind.CONF_CHANGE:
            found.add(MemberChange.decode(ConfChange.decode(each.data).context).sequence)
        else:
            found.add(decode_batch_head(each.data)[0].sequence)
    return found - {0}  # the entry that raises the feature level has no caller


async def test_two_runs_at_the_same_wall_clock_time_use_different_request_numbers(tmp_path):
    assert not await numbers(tmp_path / "a", 1) & await numbers(tmp_path / "b", 2)
