"""Which tests of this folder also run through each proxy and load balancer, in front of pykvd."""

from tests.harness.intermediaries import Intermediary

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
    "test_keys_live_as_long_as_their_lease",
    "test_events",
    "test_history",
    "test_many_watches_on_one_client",
    "test_a_lock_has_one_holder",
    "test_an_election",
    "test_a_barrier",
    "test_a_queue",
}

#: Further cases for CI: those of faults that were found behind one intermediary.
MENDED = {
    Intermediary.GRPC_PROXY: {
        "test_a_server_that_is_gone_for_good",
        "test_a_mirror_and_a_registration_after_a_restore",
    },
    Intermediary.ETCD_PROXY: {
        "test_a_server_that_is_gone_for_good",
        "test_earlier_watches_raise_and_later_ones_work",
    },
}

#: The tests that cannot pass behind an intermediary, and why.
LEFT_OUT = {
    Intermediary.GRPC_PROXY: {
        "test_one_stream": "it counts the member's streams, which are the proxy's",
        "test_values_as_large_as_put_takes": "the proxy's own size limit raises ResourceExhausted",
    },
    Intermediary.ETCD_PROXY: {
        "test_one_stream": "it counts the member's streams, which are the proxy's",
        "test_values_as_large_as_put_takes": "the proxy's own size limit raises ResourceExhausted",
        "test_history_and_undo_of_a_key": "the proxy lacks pykvd's Timeline: changes have no time",
        "test_the_past_ends_at_a_compaction": "without Timeline `revision_at` raises Unimplemented",
        "test_compaction_while_cut_off": "the proxy resumes the watch before the compaction",
        "test_a_watch_that_was_never_confirmed_misses_nothing": (
            "without a member the proxy holds the request, so `watch` raises DeadlineExceeded"
        ),
    },
}


def is_in_ci(test: str, intermediary: Intermediary) -> bool:
    """Whether CI runs a test behind an intermediary."""
    return test in IN_CI or test in MENDED.get(intermediary, ())
