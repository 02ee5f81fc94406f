"""How callers learn of membership changes that this member may never see applied."""

from __future__ import annotations

import asyncio
import gc
from types import SimpleNamespace
from unittest.mock import Mock

from pykvd.cluster.node.reconfigurer import Reconfigurer
from pykvd.raft import ProposalDropped
from pykvd.store.membership import Action, Member
from tests.unit.cluster.node.running import CONFIG

OWN = Member(7, "n7", ("http://n7:2380",))


def make() -> tuple[Reconfigurer, asyncio.Queue[object]]:
    """One whose leader takes changes in term 1, and what that leader was given."""
    given: asyncio.Queue[object] = asyncio.Queue()
    raft = SimpleNamespace(term=1, propose_conf_change=given.put_nowait)
    driver = SimpleNamespace(raft=raft, process=lambda: None)
    local = SimpleNamespace(member_id=OWN.id, stopping=False, config=CONFIG)
    made = Reconfigurer(local, driver, None, Mock(), sequence=0, timeout=60.0, retry=60.0)
    return made, given


async def test_a_members_request_to_remove_itself_succeeds_when_peers_report_it_as_removed() -> (
    None
):
    reconfigurer, given = make()
    removal = asyncio.ensure_future(reconfigurer.change(Action.REMOVE, OWN))
    await given.get()
    reconfigurer.member_removed()
    reconfigurer.stop()
    await removal


async def test_a_pending_membership_change_is_proposed_again_when_a_new_term_begins() -> None:
    reconfigurer, given = make()
    addition = asyncio.ensure_future(reconfigurer.change(Action.ADD, OWN))
    first = await given.get()
    reconfigurer.term_begun(1)
    await asyncio.sleep(0)
    assert given.empty()
    reconfigurer.term_begun(2)
    assert await given.get() == first
    addition.cancel()


async def test_shutdown_while_a_membership_change_waits_for_a_leader_logs_no_error() -> None:
    def drop(_change):
        raise ProposalDropped("no leader")

    asyncio.get_running_loop().set_exception_handler(logged := Mock())
    driver = SimpleNamespace(raft=Mock(**{"propose_conf_change.side_effect": drop}))
    local = SimpleNamespace(member_id=OWN.id, stopping=False, config=CONFIG)
    reconfigurer = Reconfigurer(local, driver, None, Mock(), sequence=0, timeout=60.0, retry=60.0)
    change = asyncio.ensure_future(reconfigurer.change(Action.ADD, OWN))
    await asyncio.sleep(0)
    reconfigurer.stop()
    assert change.cancel()
    await asyncio.wait([change])
    del change
    gc.collect()
    logged.assert_not_called()
