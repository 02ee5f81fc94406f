"""Explains why a change of members was refused, and what an added member still needs. No I/O.

Responses keep etcd's texts, which name no member. So `pykvctl` and the clients survey the members
afterwards, and add the same advice.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client import errors
from pykvd.client.services.surveying import described, joined
from pykvd.common.corruption import FORCE_ADVICE
from pykvd.common.gotext.quoting import visible
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence


#: The errors of membership changes whose cause `why_refused` can explain to the user.
REFUSALS: Final = (
    errors.LearnerNotReady,
    errors.MemberNotFound,
    errors.NotEnoughStartedMembers,
    errors.PeerURLExists,
    errors.RequestTimedOut,
    errors.TooManyLearners,
    errors.Unhealthy,
)
NO_MAJORITY: Final = (
    "membership changes need a quorum: start the missing members. If they are lost for "
    f"good, choose the survivor with the highest raft index, {FORCE_ADVICE}"
)

Change = (
    rpc.MemberAddRequest
    | rpc.MemberRemoveRequest
    | rpc.MemberUpdateRequest
    | rpc.MemberPromoteRequest
)
ChangeT = TypeVar("ChangeT", bound=Change)


def why_refused(
    kind: type[errors.EtcdError], change: Change, members: Sequence[pb.MemberStatus]
) -> str:
    """Explain why a membership change was refused, and what to do; empty if no cause is visible."""
    if not members:
        return ""
    if kind is errors.MemberNotFound:
        listed = ", ".join(described(each.member) for each in members)
        return f"no member has this ID, so it may be removed already; the members are {listed}"
    if kind is errors.PeerURLExists:
        return _why_taken(change, members)
    if kind is errors.TooManyLearners:
        learners = joined(described(each.member) for each in members if each.member.isLearner)
        return f"first promote or remove {learners}, or raise --max-learners"
    if kind is errors.LearnerNotReady:
        faulty = [each for each in _faulty(members) if getattr(change, "ID", 0) == each.member.ID]
        return _remedy(faulty, "or") if faulty else "the learner has not caught up yet: try again"
    return _why_too_few(kind, change, [each for each in members if not each.member.isLearner])


def _why_taken(change: Change, members: Sequence[pb.MemberStatus]) -> str:
    wanted = set(getattr(change, "peerURLs", ()))
    owner = next((each for each in members if wanted.intersection(each.member.peerURLs)), None)
    if owner is None:
        return ""
    who = described(owner.member)
    removal = _removal(owner.member)
    if not owner.member.name:
        return (
            f"member {who} was added and has not started: start it. To have its settings printed "
            f"again, {removal} and add it anew"
        )
    if _is_down(owner):
        return f"{who} has this URL and is down; to replace it, first {removal}"
    return f"{who} has this URL and runs; each member needs a URL of its own"


def _why_too_few(
    kind: type[errors.EtcdError], change: Change, voters: Sequence[pb.MemberStatus]
) -> str:
    faulty = _faulty(voters)
    if 2 * len(faulty) >= len(voters):
        return f"{joined(map(_fault, faulty))}; {NO_MAJORITY}"
    if issubclass(kind, errors.RequestTimedOut):
        return "the change may still be made: see `pykvctl member list` before you retry"
    if faulty:
        return _remedy(faulty, "or first")
    if len(voters) == 1 and isinstance(change, rpc.MemberRemoveRequest):
        return "this is the only voting member of its cluster: stop it instead"
    text = "all members run, but too few keep up with the leader: try again"
    known = (each for each in voters if each.HasField("status"))
    ranked = sorted(known, key=lambda each: each.status.raftAppliedIndex)
    if ranked and ranked[0].status.raftAppliedIndex < ranked[-1].status.raftAppliedIndex:
        last = ranked[0].member
        return f"{text} when {visible(last.name)} has caught up, or first {_removal(last)}"
    return f"{text}, or run `pykvctl doctor`"


def _is_down(member: pb.MemberStatus) -> bool:
    # Only a member that responded has a `version`.
    return not member.version


def _faulty(members: Iterable[pb.MemberStatus]) -> list[pb.MemberStatus]:
    return [each for each in members if _is_down(each) or each.log_stalled]


def _fault(faulty: pb.MemberStatus) -> str:
    if not (name := visible(faulty.member.name)):
        return f"{described(faulty.member)} has not started"
    return f"{name} is down" if _is_down(faulty) else f"the disk of {name} hangs"


def _remedy(faulty: Sequence[pb.MemberStatus], otherwise: str) -> str:
    verb = "start" if all(map(_is_down, faulty)) else "repair"
    whom = "it" if len(faulty) == 1 else "them"
    removals = " and ".join(_removal(each.member) for each in faulty)
    return f"{joined(map(_fault, faulty))}: {verb} {whom}, {otherwise} {removals}"


def _removal(member: rpc.Member) -> str:
    return f"run `pykvctl member remove {member.ID:x}`"


def after_adding(response: rpc.MemberAddResponse, name: str = "") -> Iterator[str]:
    """Yield warnings about a member that was added, and is to be started as `name`."""
    added = response.member
    voters = [each for each in response.members if not each.isLearner]
    # Count the voters that have a name: a member has none until its first start.
    if not added.isLearner and 2 * sum(bool(each.name) for each in voters) <= len(voters):
        yield (
            f"the cluster has no majority now, and takes no writes until "
            f"{name or 'the new member'} runs; --learner avoids that. If it cannot start, `member "
            f"remove` will not work: choose a running member, {FORCE_ADVICE} (etcd: "
            "--force-new-cluster)"
        )
    for each in response.members:
        if name and each.name == name:
            yield (
                f"member {each.ID:x} has the name {visible(name)} too, so the new one cannot start "
                f"with these settings: {_removal(added)}, and add it under another name, or after "
                "you have removed the old one"
            )
        elif not (each.name or each.isLearner or each.ID == added.ID):
            yield (
                f"member {described(each)} was added earlier and has not started, yet it raises "
                f"the majority. If it was a mistake, {_removal(each)}, and leave its entry out of "
                "ETCD_INITIAL_CLUSTER"
            )
