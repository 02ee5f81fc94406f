"""The reports that members send each other while they start."""

from pykvd.cluster.autopilot.reports import MemberState, PeerReports
from pykvd.store.membership import Member, cluster_id, member_id

# A member's name is also its URL and its nonce.
ID = {name: member_id((name,), "") for name in "abcd"}
CLUSTER = cluster_id(ID[name] for name in "abc")


def blank(name, listed="abc"):
    members = tuple(Member(ID[each], "", (each,)) for each in listed)
    return MemberState(CLUSTER, members, member_id=ID[name])


def running(name, voters="abc", learners="", removed="", **fields):
    members = tuple(Member(ID[n], n, (n,), is_learner=n in learners) for n in voters + learners)
    gone = frozenset(ID[each] for each in removed)
    usual = blank(name)._replace(members=members, removed=gone, identity="ours", applied=(10, 2))
    return usual._replace(**fields)


def heard(seconds=3.0, calling=None, **answers):
    return PeerReports(answers, calling or {}, seconds)


FORCED = running("c", "c", removed="ab", identity="x", former=("ours",), leader=ID["c"])
TWIN = running("a", nonce=1, leader=ID["b"])
GROWN = running("d", members=(Member(ID["a"], "z", ("z",)), Member(ID["d"], "d", ("d",))))
RESTORED = running("b", members=(Member(member_id(("b",), "t"), "b", ("b",)),), token="u")
