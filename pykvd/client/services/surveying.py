"""Asks for the status of all members, from which advice is made, and names members in it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.common.etcd.methods import OVERVIEW_MEMBERS, Method
from pykvd.common.gotext.quoting import visible
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan

MEMBERS: Final = Method(OVERVIEW_MEMBERS, pb.MembersRequest, pb.MembersResponse, repeatable=True)
#: The timeout for asking one member for the status of all. That member itself waits 2 s for silent
#: members.
SURVEY_S: Final = 5.0


def survey(engine: Engine, deadline: float) -> Plan[list[pb.MemberStatus]]:
    """Ask one member for the status of all members; empty if it cannot tell, as with etcd."""
    timeout = min(SURVEY_S, engine.left(deadline))
    try:
        found = yield from engine.call(MEMBERS, pb.MembersRequest(), timeout)
    except errors.EtcdError:
        return []
    return sorted(found.members, key=lambda each: each.member.name)


def described(member: rpc.Member) -> str:
    """Describe a member by name and ID, or by ID and peer URLs if it has not started yet."""
    if member.name:
        return f"{visible(member.name)} ({member.ID:x})"
    return f"{member.ID:x} ({visible(','.join(member.peerURLs))})"


def joined(words: Iterable[str]) -> str:
    """List words as a sentence does: `a, b and c`."""
    *others, last = [*words] or [""]
    return f"{', '.join(others)} and {last}" if others else last
