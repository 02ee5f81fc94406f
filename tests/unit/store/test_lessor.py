"""The lessor, case by case."""

import sys
from math import inf

import pytest

from pykvd.common.steps import STEP
from pykvd.store.lessor import MAX_TTL, SORTED_FROM, Lessor
from pykvd.store.mvcc.tables import LeaseRow


def leader() -> Lessor:
    lessor = Lessor(lambda *_: None)
    lessor.promote(0.0, 0.0)
    return lessor


def test_a_lease_with_a_reused_id_expires_once_and_by_its_new_ttl() -> None:
    lessor = leader()
    lessor.grant(1, 10, 0.0)
    lessor.revoke(1)
    lessor.grant(1, 100, 1.0)
    assert lessor.expired(10.0, 5) == []
    assert lessor.expired(101.0, 5) == [1]
    assert lessor.expired(1000.0, 5) == []


def test_leases_expire_in_order_of_expiry_though_some_were_renewed() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    lessor.grant(2, 7, 0.0)
    lessor.renew(1, 3.0)
    assert lessor.expired(20.0, 1) == [2]
    assert lessor.expired(20.0, 1) == [1]


def test_a_lease_cannot_be_renewed_at_the_exact_moment_of_its_expiry() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    # These fractions add up without rounding.
    assert lessor.renew(1, 4.75) == 5
    assert lessor.expired(9.5, 5) == []
    assert lessor.renew(1, 9.75) == 0
    assert lessor.expired(9.75, 5) == [1]


def test_a_renewal_after_a_leader_stall_succeeds_if_the_lease_was_live_before_the_stall() -> None:
    lessor = leader()
    lessor.grant(1, 3, 0.0)
    lessor.grant(2, 5, 0.0)
    lessor.awake_at = 4.0
    assert (lessor.renew(1, 60.0), lessor.renew(2, 60.0)) == (0, 5)


def test_a_revoked_lease_does_not_expire() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    lessor.revoke(1)
    assert lessor.expired(10.0, 5) == []


def test_a_lease_set_to_end_with_its_last_key_is_removed_only_if_it_still_has_no_keys() -> None:
    lessor = leader()
    for lease_id in (1, 2):
        lessor.grant(lease_id, 5, 0.0, bound=True)
    lessor.attach(2, b"k")
    lessor.end_unused([1, 2, 1])
    assert list(lessor.leases) == [2]


def test_a_leases_checkpointed_remaining_time_never_exceeds_its_ttl_across_elections() -> None:
    lessor = Lessor(lambda *_: None)
    lessor.grant(1, 5, 0.0)
    for _ in range(3):
        lessor.promote(0.0, 1.0)
        ((_, remaining),) = lessor.to_checkpoint(0.0, 0.0)
        assert remaining == 5
        lessor.checkpoint(1, remaining, 0.0)
        lessor.demote()


def test_a_lease_counts_as_checkpointed_while_a_remaining_time_is_logged_or_pending() -> None:
    lessor = leader()
    lease = lessor.grant(1, 60, 0.0)
    lease.recording = 2
    for remaining in (50, 0, 40, 0):
        assert lease.recorded
        lessor.checkpoint(1, remaining, 0.0)
    assert not lease.recorded


def test_a_new_leader_deducts_from_a_lease_only_the_time_in_which_the_cluster_had_a_leader() -> (
    None
):
    lessor = Lessor(lambda *_: None)
    lessor.leader_changed(0.0, known=True)
    lessor.grant(1, 60, 0.0)
    lessor.checkpoint(1, 50, 10.0)
    lessor.leader_changed(30.0, known=False)
    lessor.leader_changed(100.0, known=True)
    lessor.promote(100.0, 0.0)
    assert lessor.remaining(1, 100.0) == 30


def test_leases_can_be_renewed_and_revoked_while_a_new_leader_still_starts_the_lease_timers() -> (
    None
):
    lessor, started = Lessor(lambda *_: None), []
    for lease_id in range(1, STEP + 4):
        lessor.grant(lease_id, 10, 0.0)
    lessor.promote(100.0, 2.0)
    lessor.on_started = started.append
    lessor.renew(1, 101.0)
    lessor.renew(2, 105.0)
    lessor.revoke(3)
    assert not lessor.start_clocks()
    assert [(lease.id, lease.expiry) for lease in started] == [(1, 112.0), (2, 115.0)]


def test_an_expired_lease_is_not_revived_by_renewal() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    assert lessor.expired(5.0, 5) == [1]
    assert lessor.renew(1, 6.0) == 0
    assert lessor.remaining(1, 6.5) == -2


def test_a_follower_lets_nothing_expire() -> None:
    lessor = Lessor(lambda *_: None)
    lessor.add(1, LeaseRow(5, remaining=3), 0.0)
    assert lessor.expired(1e9, 5) == []
    assert lessor.remaining(1, 1e9) == 3
    assert lessor.leases[1].expiry == inf
    lessor.promote(100.0, 1.0)
    assert lessor.expired(103.9, 5) == []
    assert lessor.expired(104.0, 5) == [1]


def test_a_scheduled_revoke_retry_is_dropped_when_leadership_is_lost() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    assert lessor.expired(5.0, 5) == [1]
    lessor.retry(1, 12.0)
    lessor.demote()
    lessor.retry(1, 13.0)
    lessor.promote(20.0, 0.0)
    assert lessor.expired(24.9, 5) == []
    assert lessor.expired(25.0, 5) == [1]


def test_attach_and_detach_ignore_duplicate_keys_and_unknown_leases() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    for key in (b"c", b"a", b"b", b"a"):
        lessor.attach(1, key)
    lessor.detach(1, b"b")
    lessor.detach(99, b"b")
    assert lessor.leases[1].keys == {b"a", b"c"}
    lessor.revoke(1)


def test_granting_and_revoking_thousands_of_leases_leaks_no_memory() -> None:
    lessor = leader()
    lessor.grant(1, 5, 0.0)
    before = sys.getallocatedblocks()
    for number in range(10_000):
        lessor.grant(2 + number, MAX_TTL, 0.0)
        lessor.revoke(2 + number)
    assert sys.getallocatedblocks() - before < 1_000
    lessor.grant(2, 3, 0.0)
    assert lessor.expired(10.0, 10) == [2, 1]


@pytest.mark.parametrize("count", [300, 2 * SORTED_FROM])
def test_the_keys_of_a_lease_are_listed_sorted_in_bounded_batches(count: int) -> None:
    lessor, keys = leader(), [b"%d" % number for number in range(count)]
    lease = lessor.grant(1, 10, 0.0)
    for key in keys * 2:
        lessor.attach(1, key)
    for key in keys[::2]:
        lessor.detach(1, key)
    found = list(lease.portions(100))
    assert [key for some in found for key in some] == sorted(keys[1::2])
    assert max(map(len, found)) == 100
    copied = lease.copied_portions(100)
    lessor.detach(1, keys[1])
    assert list(copied) == found


def test_a_late_applied_grant_of_the_previous_leader_gets_the_election_grace() -> None:
    lessor = Lessor(lambda *_: None)
    lessor.promote(100.0, 1.0)
    lessor.inherits = lambda: True
    inherited = lessor.grant(1, 5, 100.25)
    lessor.inherits = lambda: False
    assert (inherited.expiry, lessor.grant(2, 5, 100.5).expiry) == (106.0, 105.5)
