"""Which tests of this folder also run through each proxy and load balancer, or a slow link."""

from tests.harness.intermediaries import SLOW_LINK, Between, Intermediary

#: The tests of leases, watches and recipes, as far as they use `server` or `own_server`.
FILES = {
    "test_cancelling.py",
    "test_consuming.py",
    "test_contenders.py",
    "test_conveniences.py",
    "test_counters.py",
    "test_etcdctl.py",
    "test_everyday.py",
    "test_holding.py",
    "test_leases.py",
    "test_live.py",
    "test_queues.py",
    "test_quiet_watches.py",
    "test_recipes.py",
    "test_rollbacks.py",
    "test_semaphores.py",
    "test_shared_watches.py",
    "test_sharing.py",
    "test_stm.py",
    "test_watch.py",
}

#: CI runs these through each intermediary with the blocking client. All other cases are `long`.
IN_CI = {
    "test_leaving_a_leases_with_block_revokes_the_lease_and_deletes_its_keys",
    "test_a_watch_delivers_creations_updates_and_deletions_with_previous_values",
    "test_a_watch_from_a_past_revision_replays_history_and_then_follows",
    "test_many_watches_on_one_client_each_get_their_own_event",
    "test_threads_contending_for_a_lock_exclude_each_other_and_get_rising_fencing_tokens",
    "test_the_next_candidate_leads_after_the_leader_resigns",
    "test_a_barrier_blocks_waiters_until_it_is_released",
    "test_a_queue_delivers_each_item_once_in_fifo_order",
}

#: Further cases for CI: those of faults that were found behind one intermediary.
MENDED = {
    Intermediary.GRPC_PROXY: {
        "test_a_watch_raises_unavailable_if_its_server_stays_down",
        "test_a_prefix_mirror_and_a_service_registration_recover_after_a_server_restore",
    },
    Intermediary.ETCD_PROXY: {
        "test_a_watch_raises_unavailable_if_its_server_stays_down",
        "test_after_the_store_revision_goes_backwards_open_watches_raise_and_new_watches_work",
    },
}

#: `make long` also runs these over a slow link. Most others make too many calls, or allow a call
#: less than its round trips. `test_slow_link.py` has the cases for CI.
ON_A_SLOW_LINK = {
    "test_leaving_a_leases_with_block_revokes_the_lease_and_deletes_its_keys",
    "test_a_holder_notices_that_its_lock_or_election_key_was_deleted",
    "test_a_watch_delivers_creations_updates_and_deletions_with_previous_values",
    "test_a_watch_from_a_past_revision_replays_history_and_then_follows",
    "test_a_watch_neither_loses_nor_repeats_events_across_server_restarts",
    "test_a_barrier_blocks_waiters_until_it_is_released",
    "test_a_queue_delivers_each_item_once_in_fifo_order",
}

#: The tests that cannot pass behind an intermediary, and why.
LEFT_OUT = {
    Intermediary.GRPC_PROXY: {
        "test_watches_share_one_stream_that_closes_with_the_last_watch": (
            "it counts the member's streams, which are the proxy's"
        ),
        "test_put_many_takes_values_as_large_as_put_and_reports_partial_writes": (
            "the proxy's own size limit raises ResourceExhausted"
        ),
    },
    Intermediary.ETCD_PROXY: {
        "test_watches_share_one_stream_that_closes_with_the_last_watch": (
            "it counts the member's streams, which are the proxy's"
        ),
        "test_put_many_takes_values_as_large_as_put_and_reports_partial_writes": (
            "the proxy's own size limit raises ResourceExhausted"
        ),
        "test_key_history_lists_puts_and_deletes_and_undo_reverts_the_latest_change": (
            "the proxy lacks pykvd's Timeline: changes have no time"
        ),
        "test_key_history_starts_at_the_compaction_and_undo_of_a_compacted_change_raises": (
            "without Timeline `revision_at` raises Unimplemented"
        ),
        "test_a_compaction_while_a_watch_is_disconnected_raises_compacted": (
            "the proxy resumes the watch before the compaction"
        ),
        "test_watch_opened_during_an_outage_raises_and_a_new_watch_from_its_revision_has_no_gap": (
            "without a member the proxy holds the request, so `watch` raises DeadlineExceeded"
        ),
    },
}


def intermediaries_of(test: str) -> list[Between]:
    """What a test of `FILES` runs through."""
    programs = [each for each in Intermediary if test not in LEFT_OUT.get(each, ())]
    return [*programs, SLOW_LINK] if test in ON_A_SLOW_LINK else programs


def is_in_ci(test: str, intermediary: Between) -> bool:
    """Whether CI runs a test behind an intermediary."""
    return intermediary != SLOW_LINK and (test in IN_CI or test in MENDED.get(intermediary, ()))
