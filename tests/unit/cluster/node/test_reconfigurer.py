"""How callers learn of membership changes that this member may never see applied."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from pykvd.cluster.node.reconfigurer import Reconfigurer
from pykvd.store.membership import Action, Member

OWN = Member(7, "n7", ("http://n7:2380",))


def make() -> tuple[Reconfigurer, asyncio.Queue[object]]:
    """One whose leader takes changes in term 1, and what that leader was given."""
    given: asyncio.Queue[object] = asyncio.Queue()
    raft = SimpleNamespace(term=1, propose_conf_change=given.put_nowait)
    driver = SimpleNamespace(raft=raft, process=lambda: None)
    local = SimpleNamespace(member_id=OWN.id, stopping=False)
    made = Reconfigurer(local, driver, None, sequence=0, timeout=60.0, retry=60.0)
    return made, given


async def test_a_member_that_learns_of_its_removal_from_others_answers_its_caller() -> None:
    reconfigurer, given = make()
    removal = asyncio.ensure_future(reconfigurer.change(Action.REMOVE, OWN))
    await given.get()
    reconfigurer.member_removed()
    reconfigurer.stop()
    await removal


async def test_a_change_that_a_lost_leader_dropped_is_proposed_again() -> None:
    reconfigurer, given = make()
    addition = asyncio.ensure_future(reconfigurer.change(Action.ADD, OWN))
    first = await given.get()
    reconfigurer.term_begun(1)
    await asyncio.sleep(0)
    assert given.empty()
    reconfigurer.term_begun(2)
    assert await given.get() == first
    addition.cancel()
