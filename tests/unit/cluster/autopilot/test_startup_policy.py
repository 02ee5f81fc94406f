"""The tables of docs/adr/0009-forming-a-cluster.md, row by row, as member `a` of `a`, `b`, `c`."""

import pytest

from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.cluster.autopilot.relations import copies, is_another_cluster, is_displaced
from pykvd.cluster.autopilot.reports import Newcomer
from pykvd.cluster.autopilot.startup_policy import (
    BESIDE_MAJORITY,
    HAS_SEEN,
    LISTENING,
    Added,
    Bootstrap,
    Bootstrapped,
    Data,
    Empty,
    Join,
    Serve,
    Split,
    Stop,
    StopCause,
    Wait,
    decide,
)
from pykvd.store.membership import Member
from tests.unit.cluster.autopilot.reports import (
    CLUSTER,
    FORCED,
    GROWN,
    ID,
    RESTORED,
    TWIN,
    blank,
    heard,
    running,
)

A, B, C, D = (Newcomer(BootstrapMember(name, (name,)), name) for name in "abcd")
INITIAL = (A.member, B.member, C.member)


def empty(expected=3, **fields):
    return Empty(A, expected, **fields)


def no_entry(listed="abc", **fields):
    return Data(blank("a", listed), is_blank=True, **fields)


def entries(voters="abc", learners="", **fields):
    return Data(running("a", voters, learners), (10, 2), **fields)


def own(voters="abc", learners="", **fields):
    return Data(running("a", voters, learners, **fields), (10, 2))


ALL = {"a": A, "b": B, "c": C}
AS_INITIAL = Bootstrap(Bootstrapped(INITIAL, CLUSTER))
TOO_FEW = Wait("")
SAME_NAME = Wait("several members without data have the same --name")
OUTSIDE = Wait("no address of --join is this member, so others must bootstrap the cluster")
NO_MAJORITY = Wait("waiting for other members before voting")
BEHIND = Wait(f"member {ID['b']:x} has entries that this member lacks")
AHEAD = running("b", applied=(11, 2))
WITHOUT_A = running("b", "bc", removed="a")
SUCCEEDED = running("b", members=(Member(9, "a", ("a",)),))
#: The cluster has run, but has never seen `a`.
WITHOUT_NAME = running("b", members=(blank("a").itself, *AHEAD.members[1:]))
GROWN_BLANK = blank("b")._replace(members=(*blank("b").members, Member(9, "", ("z",))))

#: On disk, heard, and the result. Many cases also fit a later row, which must not count.
ROWS = {
    "chosen": (empty(accepted=INITIAL, is_chosen=True), heard(0), AS_INITIAL),
    "chosen, and not told": (empty(accepted=INITIAL), heard(b=running("b")), AS_INITIAL),
    "chosen with an id": (
        empty(accepted=(*INITIAL, BootstrapMember("ff", ())), is_chosen=True),
        heard(),
        Bootstrap(Bootstrapped(INITIAL, 255)),
    ),
    "accepted only": (empty(accepted=INITIAL), heard(), TOO_FEW),
    "others were chosen": (empty(accepted=INITIAL[1:], is_chosen=True), heard(), TOO_FEW),
    "awaited": (empty(), heard(b=blank("b")), AS_INITIAL),
    "not awaited": (empty(), heard(b=blank("b", "bcd")), Join(["b"])),
    "awaited, has met data": (empty(remembered="met"), heard(b=blank("b")), Join(["b"])),
    "awaited, meets data": (empty(), heard(b=blank("b"), c=running("c")), Join(["b", "c"])),
    "listed beside a later member": (empty(), heard(b=GROWN_BLANK), Join(["b"])),
    "listed, with an identity": (empty(), heard(b=blank("b")._replace(identity="x")), Join(["b"])),
    "one of two, has met data": (empty(remembered="met"), heard(b=blank("b", "ab")), Join(["b"])),
    "one of two, has run": (empty(), heard(b=running("b", "ab")), Join(["b"])),
    "data answer": (empty(), heard(**ALL, d=running("d")), Join(["d"])),
    "data call": (empty(), heard(**ALL, calling={"d": running("d")}), Join(["d"])),
    "a leader is known": (empty(), heard(b=AHEAD, c=running("c", leader=1)), Join(["c", "b"])),
    "it has met data": (empty(remembered="met"), heard(**ALL), Wait("met")),
    "another has": (
        empty(),
        heard(**ALL, d=D._replace(has_seen_cluster=True)),
        Wait(f"d: {HAS_SEEN}"),
    ),
    "fewer than N": (empty(), heard(a=A, b=B, c=None), TOO_FEW),
    "one at two addresses": (empty(), heard(a=A, b=B, c=B), TOO_FEW),
    "behind 2N-1 addresses": (empty(2), heard(a=A, b=None, c=None, d=D), TOO_FEW),
    "no N": (empty(0), heard(**ALL), TOO_FEW),
    "two with one name": (empty(), heard(a=A, b=B, c=B._replace(nonce="c")), SAME_NAME),
    "not one of them": (empty(), heard(b=B, c=C, d=D), OUTSIDE),
    "N for less than 3 s": (empty(), heard(2.99, **ALL), LISTENING),
    "N for 3 s": (empty(), heard(**ALL), Bootstrap(None, ALL)),
    # The initial members, no entry
    "seen running": (no_entry(joins=True), heard(b=running("b")), StopCause.FORGOTTEN),
    "its successor was": (no_entry(), heard(b=SUCCEEDED), StopCause.FORGOTTEN),
    "no longer listed": (no_entry(joins=True), heard(b=SUCCEEDED), StopCause.REMOVED),
    "a minority": (no_entry(), heard(b=None), NO_MAJORITY),
    "a half": (no_entry("abcd"), heard(b=blank("b", "abcd")), NO_MAJORITY),
    "a majority": (no_entry(), heard(elsewhere=blank("b")), Serve()),
    "the last to start": (no_entry(), heard(b=WITHOUT_NAME), Serve()),
    "the only one": (no_entry("a"), heard(0), Serve()),
    # Entries
    "removed": (entries(), heard(b=WITHOUT_A), StopCause.REMOVED),
    "removed, no identity here": (own(identity=""), heard(b=WITHOUT_A), StopCause.REMOVED),
    "removed, none there": (entries(), heard(b=WITHOUT_A._replace(identity="")), StopCause.REMOVED),
    "removed, and knows it": (own("bc", removed="a"), heard(b=WITHOUT_A), StopCause.REMOVED),
    "removed, a deposed leader": (own(leader=ID["a"]), heard(b=WITHOUT_A), StopCause.REMOVED),
    "removed, handing over": (own("bc", removed="a", leader=ID["a"]), heard(b=WITHOUT_A), Serve()),
    "removed by another cluster": (entries(), heard(b=WITHOUT_A._replace(identity="x")), Serve()),
    "removed by force": (
        entries(),
        heard(b=WITHOUT_A._replace(identity="x", former=("ours",))),
        StopCause.REMOVED,
    ),
    "alone, lacks an entry": (
        entries("a", "b"),
        heard(b=running("b", "a", "b", applied=(11, 2))),
        StopCause.OLD_COPY,
    ),
    "alone, lacks nothing": (entries("a", "b"), heard(b=running("b", "a", "b")), Serve()),
    "alone, lacks a change": (entries("a"), heard(calling={"b": running("b")}), StopCause.OLD_COPY),
    "alone, has the change": (entries("a", is_changing=True), heard(b=running("b")), Serve()),
    "alone no longer": (entries("a", is_changing=True), heard(b=AHEAD), BEHIND),
    "lacks an index": (entries(), heard(b=AHEAD), BEHIND),
    "lacks a term": (entries(), heard(b=running("b", applied=(10, 3))), BEHIND),
    "lacks a promotion": (entries("ab", "c"), heard(b=running("b")), BEHIND),
    # Either
    "stopped before": (entries(remembered="old", joins=True), heard(0), StopCause.REMEMBERED),
    "stopped before, no entry": (
        no_entry(remembered="lost"),
        heard(b=blank("b")),
        StopCause.REMEMBERED,
    ),
    "stopped before, removed": (entries(remembered="old"), heard(b=WITHOUT_A), StopCause.REMOVED),
    "stopped before, behind": (entries(remembered="old"), heard(b=AHEAD), StopCause.REMEMBERED),
    "restarted": (entries(joins=True), heard(2.99), LISTENING),
    "restarted, no entry": (no_entry(joins=True), heard(2.99, b=blank("b")), LISTENING),
    "restarted, removed": (entries(joins=True), heard(0, b=WITHOUT_A), StopCause.REMOVED),
    "first start": (entries(joins=True, is_fresh=True), heard(0), Serve()),
    "restored long ago": (entries("a", was_restored_alone=True), heard(0), Serve()),
    "else": (entries(), heard(b=running("b")), Serve()),
    # What cannot be known
    "N is 1": (empty(1), heard(a=A, b=None), Bootstrap(None, {"a": A})),
    "alone for 3 s": (entries("a", joins=True), heard(b=None), Serve()),
    "alone without --join": (entries("a"), heard(0), Serve()),
    "another cluster id": (entries("a"), heard(b=AHEAD._replace(cluster_id=1)), Serve()),
    "another identity": (entries("a"), heard(b=AHEAD._replace(identity="x")), Serve()),
    "no identities": (own("a", identity=""), heard(b=AHEAD._replace(identity="")), Serve()),
    "other changes": (entries(), heard(b=running("b", "abd")), Serve()),
}


@pytest.mark.parametrize(("disk", "news", "expected"), ROWS.values(), ids=ROWS)
def test_the_startup_decision_matches_each_row_of_the_documented_table(disk, news, expected):
    decision = decide(disk, news)
    found = decision.cause if isinstance(decision, Stop) else decision
    assert (type(found), found) == (type(expected), expected)


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (running("b", cluster_id=1), True),
        (running("b", identity="x"), True),
        (running("b", "abd"), True),
        (running("b", "abcd"), False),
        (running("b", "ab"), False),
        (running("b", "abd", identity=""), False),
    ],
)
def test_a_peer_with_another_id_or_diverged_members_counts_as_another_cluster(other, expected):
    assert is_another_cluster(running("a"), other) == expected


def test_a_member_restored_from_backup_does_not_serve_while_its_old_majority_still_runs():
    b, c = (running(name, cluster_id=1) for name in "bc")
    alone = no_entry("a", name="a")
    renamed = Data(alone.state._replace(addresses=((ID["a"], ("a",)),)), is_blank=True)
    for disk in (alone, renamed):
        assert decide(disk, heard(b=b, c=c)).cause is StopCause.RESTORED
        assert decide(disk, heard(b=b._replace(leader=ID["c"]))).cause is StopCause.RESTORED
        assert decide(disk, heard(b=b, c=None)) == Serve()
        assert decide(disk, heard(b=running("b", "b", cluster_id=1))) == Serve()
        assert decide(disk, heard(b=running("b", "ab", cluster_id=1))) == Serve()
        assert decide(disk, heard(b=b, z=running("a", cluster_id=1))) == Serve()
        assert decide(disk, heard(b=blank("b")._replace(cluster_id=1, leader=1))) == Serve()
        unnamed = b._replace(members=blank("b", "bc").members, leader=1)
        assert decide(disk, heard(b=unnamed)) == Serve()
    assert decide(no_entry(name="a"), heard(b=b, c=c)) == Wait(BESIDE_MAJORITY)
    for listed, expected in ("abcd", Wait(BESIDE_MAJORITY)), ("abd", Serve()):
        assert decide(no_entry(listed, name="a"), heard(b=b, c=c, d=blank("d", listed))) == expected


@pytest.mark.parametrize("joins", [False, True])
def test_of_two_members_restored_with_the_same_id_only_one_serves(joins):
    def at(url, standing):
        return standing._replace(addresses=((ID["a"], (url,)),))

    own = at("m", no_entry("a").state)
    disk = Data(own, is_blank=True, joins=joins, name="m", was_restored_alone=True)
    assert decide(disk, heard(2.99)) == LISTENING
    assert decide(disk, heard(z=at("z", own))) == Serve()
    assert decide(disk, heard(a=at("a", own))) == Wait("a was restored as the same member")
    assert decide(disk, heard(z=at("z", running("a", "a")))).cause is StopCause.DUPLICATE
    assert decide(disk, heard(b=running("b", "ab"))).cause is StopCause.DUPLICATE
    named = disk._replace(name="a")
    assert decide(named, heard(z=at("z", running("a", "a")))).cause is StopCause.DUPLICATE
    for witness in running("b", "ab"), at("z", running("b", "ab")), at("m", running("a", "a")):
        assert decide(named, heard(b=witness)).cause is StopCause.FORGOTTEN
    assert decide(disk, heard(b=at("a", blank("b", "ab")))) == Serve()


def test_a_restored_single_member_stops_at_restart_only_if_its_old_cluster_has_a_leader():
    old = running("b", cluster_id=1, leader=ID["b"])
    alone = running("a", "a", addresses=((ID["a"], ("a",)),))
    disk = Data(alone, (10, 2), name="a", was_restored_alone=True)
    assert decide(disk, heard(b=old)).cause is StopCause.RESTORED
    assert decide(disk._replace(was_restored_alone=False), heard(b=old)) == Serve()
    for grown in (running("a", "ad"), running("a", "a", removed="d")):
        assert decide(disk._replace(state=grown), heard(b=old)) == Serve()
    for other in (old._replace(leader=0), old._replace(members=blank("b").members)):
        assert decide(disk, heard(b=other)) == Serve()


COPY = FORCED._replace(copies=("x",))
RENAMED = FORCED._replace(members=(Member(ID["c"], "z", ("z",)),))
LONE_TWIN = running("a", "a", nonce=1, applied=(11, 3), leader=ID["a"])
WAITING = running("b", members=(Member(9, "", ("a",)), Member(ID["b"], "b", ("b",))))
MOVED_ON = running("b", members=(Member(9, "a", ("z",)),))
TWO_URLS = (*AHEAD.members[:2], Member(ID["c"], "c", ("y", "c")))
LEARNER = Member(ID["d"], "d", ("d",), is_learner=True)
SECOND_CLUSTER = {
    "forced in place": (own(), heard(0, b=running("b"), c=FORCED), StopCause.REMOVED),
    "forced in place, beside a leader": (own(leader=1), heard(c=FORCED), StopCause.REMOVED),
    "forced in place, a known copy": (own(copies=("x",)), heard(c=FORCED), StopCause.REMOVED),
    "forced in place, says it is a copy": (own(), heard(c=COPY), StopCause.REMOVED),
    "forced elsewhere, beside a leader": (own(leader=1), heard(z=FORCED), Serve),
    "forced at one of its URLs": (own(members=TWO_URLS), heard(0, c=FORCED), StopCause.REMOVED),
    "forced, never had it": (own(), heard(c=FORCED._replace(removed=frozenset())), Serve),
    "in the place of one that moved": (own(), heard(c=FORCED, z=running("c")), Serve),
    "forced, answers": (own(), heard(b=running("b"), z=FORCED), StopCause.REMOVED),
    "forced, answers early": (own(), heard(2.99, z=FORCED), Wait),
    "forced, answers before its election": (own(), heard(z=FORCED._replace(leader=0)), Wait),
    "forced, claims the place of a leader's peer": (
        own(leader=1),
        heard(calling={"c": FORCED}),
        Serve,
    ),
    "forced, renamed": (own(), heard(z=RENAMED), Wait),
    "forced, renamed and grown": (
        own(),
        heard(z=RENAMED._replace(members=(*RENAMED.members, LEARNER))),
        Wait,
    ),
    # Seed 133000243: the answer is from before the clone has published its own name.
    "forced, renamed since its answer": (own(), heard(z=FORCED, calling={"z": RENAMED}), Wait),
    "forced, claims the place": (own(), heard(calling={"c": FORCED}), Wait),
    "forced, beside a leader": (own(leader=1), heard(z=FORCED), Serve),
    "forced, beside its original": (own(), heard(c=running("c"), z=FORCED), Serve),
    "forced, in an election": (own(has_served=True), heard(b=running("b"), z=FORCED), Serve),
    "forced, beside a minority": (own(has_served=True), heard(z=FORCED), StopCause.REMOVED),
    "forced, beside a half": (own("ac", has_served=True), heard(z=FORCED), StopCause.REMOVED),
    "forced, a known copy": (own(copies=("x",)), heard(z=FORCED), Serve),
    "forced, another copy known": (own(copies=("y",)), heard(z=FORCED), StopCause.REMOVED),
    "forced, says it is a copy": (own(), heard(z=COPY), Serve),
    "forced before a change": (own("abcd"), heard(z=FORCED), Serve),
    "the twin has the leader": (own(), heard(z=TWIN), StopCause.CLONE),
    "this one has the leader": (own(leader=1), heard(z=TWIN), Serve),
    "neither has": (own(), heard(z=TWIN._replace(leader=0)), Serve),
    "the twin is an old image": (own(), heard(z=LONE_TWIN), Serve),
    "the twin elects itself": (
        own("a", "b"),
        heard(z=running("a", "a", "b", nonce=1, leader=1)),
        Serve,
    ),
    "the twin of one that has moved": (
        own("a", "b", has_moved=True),
        heard(z=running("a", "a", "b", nonce=1, leader=1)),
        StopCause.CLONE,
    ),
    "lone, an old image of its twin": (own("a"), heard(z=TWIN), StopCause.OLD_COPY),
    "lone, the original": (own("a", nonce=2), heard(z=LONE_TWIN._replace(has_moved=True)), Serve),
    "lone, the clone": (own("a", has_moved=True), heard(z=LONE_TWIN), Split),
    "lone, its clone has grown": (own("a", has_served=True), heard(d=GROWN), Split),
    "the same with a lower nonce": (
        own("a", has_served=True),
        heard(d=GROWN._replace(nonce=1)),
        Split,
    ),
    "lone, boots after a move": (own("a"), heard(d=GROWN), StopCause.OLD_COPY),
    "lone, rolled back": (own("a", has_served=True), heard(b=running("b")), StopCause.OLD_COPY),
    "two tokens": (empty(1, token="t"), heard(a=A, b=running("b", "b", token="u")), Bootstrap),
    "two tokens, listed": (empty(1, token="t"), heard(a=A, b=running("b", token="u")), Wait),
    "the default here": (empty(token="etcd-cluster"), heard(b=running("b", token="u")), Join),
    "the default there": (empty(token="t"), heard(b=running("b", token="etcd-cluster")), Join),
    "an older release": (empty(token="t"), heard(b=running("b")), Join),
    "the token of the restore": (empty(token="t"), heard(b=RESTORED), Join),
    "added to a lone member": (empty(), heard(b=WAITING), Added),
    "only a learner says so": (
        empty(),
        heard(d=running("d", members=(WAITING.member(9), Member(10, "b", ("b",)), LEARNER))),
        Join,
    ),
    "the only voter, says a learner": (
        empty(),
        heard(d=running("d", members=(WAITING.member(9), LEARNER))),
        Join,
    ),
    "added long ago": (empty(), heard(b=WAITING, c=AHEAD._replace(removed=frozenset({9}))), Join),
    "removed, its name is taken": (empty(removed_from="ours"), heard(b=MOVED_ON), Wait),
    "removed, on its own host": (empty(removed_from="ours"), heard(b=SUCCEEDED), Join),
    "removed by force": (empty(removed_from="ours", token="t"), heard(c=FORCED), Join),
    "removed, hears a copy": (empty(removed_from="ours"), heard(c=COPY), Wait),
    "removed by that copy": (empty(removed_from="x"), heard(c=COPY), Join),
    "removed, hears a stranger": (empty(removed_from="x"), heard(b=RESTORED), Wait),
    "removed before a restore": (empty(removed_from="x", token="u"), heard(b=RESTORED), Join),
    "a replacement": (empty(), heard(b=MOVED_ON), Join),
}


@pytest.mark.parametrize(("disk", "news", "expected"), SECOND_CLUSTER.values(), ids=SECOND_CLUSTER)
def test_a_starting_member_that_reaches_a_second_cluster_serves_waits_or_stops_as_documented(
    disk, news, expected
):
    decision = decide(disk, news)
    assert (decision.cause if isinstance(decision, Stop) else type(decision)) is expected


def test_a_leader_alone_proves_a_copy_only_of_a_cluster_that_runs_elsewhere():
    leading = running("a", leader=ID["a"])
    elsewhere = FORCED._replace(addresses=((ID["c"], ("z",)),))
    assert copies(leading, heard(calling={"z": elsewhere})) == {"x"}
    for caller in (FORCED, FORCED._replace(member_id=ID["d"], members=(*FORCED.members, LEARNER))):
        assert not copies(leading, heard(calling={"c": caller}))


def test_a_removed_member_counts_as_displaced_only_after_a_replacement_or_a_forced_recovery():
    removed, remover = running("a"), running("b", "bc", removed="a")
    assert not is_displaced(removed, "a", [])
    assert not is_displaced(removed, "a", [remover])
    assert not is_displaced(removed, "a", [remover, FORCED])  # the forced one is a clone
    assert is_displaced(removed, "a", [FORCED])
    assert is_displaced(removed, "a", [MOVED_ON])
    assert is_displaced(removed, "a", [WAITING])


def test_a_foreign_cluster_with_the_same_member_name_does_not_stop_a_restored_member():
    alone = Data(blank("a", "a")._replace(token="t"), is_blank=True, name="a")
    other = MOVED_ON._replace(cluster_id=1, leader=1)
    assert decide(alone, heard(b=other)).cause is StopCause.RESTORED
    assert decide(alone, heard(b=other._replace(token="u"))) == Serve()


def test_a_removed_member_that_reaches_only_a_clone_of_its_cluster_waits_and_names_the_clone():
    wait = decide(empty(removed_from="x"), heard(b=running("b", copies=("ours",))))
    assert "hears only another cluster: b of cluster ours" in wait.reason


def test_an_empty_member_joins_the_original_cluster_rather_than_its_force_new_cluster_copy():
    """Seed 133000179: it hears both when a cut link returns, before either knows the other."""
    original = running("b", leader=ID["b"])
    assert decide(empty(), heard(c=FORCED, b=original)) == Join(["b"])
    assert decide(empty(), heard(c=FORCED, b=original._replace(leader=0))) == Join(["c"])
