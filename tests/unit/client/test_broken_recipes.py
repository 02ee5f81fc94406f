"""Faults that releases have had, planted again: the model of the recipes has to find each."""

import pytest

from pykvd.api.v3 import idle_workers
from pykvd.client import errors
from pykvd.client.aio import acquisition
from pykvd.client.core.watching import WatchPosition
from pykvd.client.history import reverting, undoing_prefix
from pykvd.client.locks import acquisitions, barrier, election, leading, line
from pykvd.client.locks.contender import ContenderKey
from pykvd.client.recipes import claim, items, job_claim, queue, rewrites
from pykvd.client.recipes.queue_names import NameChecks
from pykvd.client.recipes.waiting import commit
from pykvd.client.txn import Draft, put, version
from pykvd.common.caller_warnings import warn_caller
from pykvd.store.apply import picking
from tests.unit.client.simulated.member import ETCD
from tests.unit.client.simulated.model import Run
from tests.unit.client.simulated.recipes.queues import Queueing
from tests.unit.client.simulated.recipes.scenario import Violation

pytestmark = pytest.mark.slow

TRIES = 40


def finds(text, error=Violation, **plan):
    """Some seed of this plan fails with that text."""
    plan = {"clients": ("asyncio",), "latency": 0.02, "seconds": 8, "faults": (), **plan}
    plan = {"rounds": 1, "burst": 0, "user": "anyone", **plan}

    def run_all():
        for seed in range(TRIES):
            Run(seed, **plan).check()

    with pytest.raises(error, match=text):
        run_all()


def test_simulation_catches_a_planted_bug_making_the_wait_for_task_an_elections_owner(monkeypatch):
    monkeypatch.setattr(acquisition.Acquisition, "caller", staticmethod(acquisition._running))
    plan = {"recipe": "election", "way": "wait_for", "shared": True, "workers": 3}
    finds("second holder|is told it holds|several compete", (Violation, RuntimeError), **plan)


def test_simulation_catches_a_planted_bug_giving_a_late_task_the_next_holders_guard(monkeypatch):
    monkeypatch.setattr(acquisitions.Acquisitions, "fenced", lambda self, **_: self.current())
    finds("a late helper passes", recipe="lock", way="with")


def test_simulation_catches_a_planted_bug_where_a_lock_block_hides_its_loss(monkeypatch):
    monkeypatch.setattr(acquisitions.Block, "lost", lambda *_, **__: None)
    finds("is not told of its loss", recipe="lock", way="with", faults=("meddling",))


def test_simulation_catches_a_planted_bug_where_election_resign_only_warns(
    monkeypatch,
):
    def resign(self, **_):
        warn_caller(f"it ends the lead of another: {self.key.decode()!r}", may_raise=False)
        yield from ()

    monkeypatch.setattr(election.Candidacy, "resign", resign)
    finds("has released, and .* still holds", recipe="election", way="pool releases")


@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_simulation_catches_a_planted_bug_where_a_failed_lock_release_is_not_retried(
    monkeypatch, recipe
):
    monkeypatch.setattr(ContenderKey, "_stays", lambda _: False)
    finds("do not return|does not finish", recipe=recipe, way="with", faults=("long outage",))


def test_simulation_catches_a_planted_bug_where_undo_handles_only_whole_prefix_deletions(
    monkeypatch,
):
    def choose(self):
        yield from self._choice.search(self._progress)
        return (yield from self._of_whole_prefix())

    monkeypatch.setattr(undoing_prefix.PrefixUndo, "_choose", choose)
    finds("refuses the last deletion needlessly", recipe="undo")


def test_simulation_catches_a_planted_bug_where_revert_silently_skips_keys(monkeypatch):
    monkeypatch.setattr(reverting.Revert, "_skip", lambda *_: None)
    finds("is not reverted", recipe="undo", workers=3)


SEMAPHORE = {"recipe": "semaphore", "way": "with", "workers": 3, "clients": ("asyncio",) * 2}


def test_simulation_catches_a_planted_bug_where_a_semaphore_ignores_other_callers_limits(
    monkeypatch,
):
    monkeypatch.setattr(line.Line, "_n_of", lambda self, _: self.n)
    finds("was never first in line", **SEMAPHORE)


def test_simulation_catches_a_planted_bug_where_a_semaphore_waiter_watches_only_one_holder(
    monkeypatch,
):
    sound = line.Line.behind
    monkeypatch.setattr(line.Line, "behind", lambda it, keys, *rest: sound(it, {min(keys)}, *rest))
    finds("for a free place", **SEMAPHORE)


def test_simulation_catches_a_planted_bug_where_a_thread_ends_another_threads_queue_claim(
    monkeypatch,
):
    monkeypatch.setattr(acquisitions.Acquisitions, "leaving", lambda self, _: self._holding()[0])
    plan = {"way": "with, ended elsewhere", "shared": True, "workers": 3, "clients": ("blocking",)}
    text = "finished and stays|another has ended|acquisition has ended"
    finds(text, (Violation, RuntimeError), recipe="queue claim", **plan)


def test_simulation_catches_a_planted_bug_losing_a_requeued_queue_item_whose_key_was_reused(
    monkeypatch,
):
    def restore(self, item):
        draft = Draft().when(version(item.key) == 0).then(put(item.key, item.value))
        yield from commit(self.engine, draft)

    monkeypatch.setattr(queue.BaseQueue, "_restore", restore)
    monkeypatch.setattr(Queueing, "old_producers", 1)
    plan = {"faults": ("interrupts",), "latency": 0.2, "workers": 3, "clients": ("asyncio",) * 2}
    finds("is lost", recipe="priority get", **plan)


@pytest.mark.parametrize("quota", ["prefix quota", "store quota"])
def test_simulation_catches_a_planted_bug_where_claiming_a_queue_item_fails_at_a_full_quota(
    monkeypatch, quota
):
    make = claim.WriteRequest
    monkeypatch.setattr(claim, "WriteRequest", lambda pick, spare_room: make(pick=pick))
    finds("space exceeded", errors.NoSpace, recipe="queue claim", level=5, faults=(quota,))


def test_simulation_catches_a_planted_bug_where_a_leaseless_claim_key_blocks_a_queue_item(
    monkeypatch,
):
    def look(self, read, deadline, **options):
        seen = yield from sound(self, read, deadline, **options)
        return seen._replace(free=[]) if seen.has_copies else seen

    sound = items.Items._poll
    monkeypatch.setattr(items.Items, "_poll", look)
    finds("does not finish", recipe="queue claim", level=ETCD, workers=1, faults=("meddling",))


def test_simulation_catches_a_planted_bug_taking_a_new_job_for_progress(monkeypatch):
    def is_same_job(self):
        return version(self.key) > 0

    monkeypatch.setattr(rewrites.ClaimedItem, "is_same_job", is_same_job)
    finds("instead of|overwritten a new job", recipe="rewritten job")


@pytest.mark.parametrize(
    ("owner", "name", "broken", "text"),
    [
        (picking, "nested_folder", lambda _: b"", "gets b'nested'"),
        (picking._Queue, "_is_hidden", lambda *_: False, "gets b'delayed'"),
        (picking.Picker, "_refuse_holder", lambda *_: None, "deleted a lock"),
    ],
    ids=["nested queue", "delay", "lock"],
)
def test_simulation_catches_a_planted_bug_in_what_a_pick_spares(
    monkeypatch, owner, name, broken, text
):
    monkeypatch.setattr(owner, name, broken)
    monkeypatch.setattr(NameChecks, "skips", lambda *_: False)
    finds(text, recipe="neighbours", level=6)


def test_simulation_catches_a_planted_bug_where_a_free_item_wakes_no_worker(monkeypatch):
    monkeypatch.setattr(idle_workers, "item_keys", lambda _: [])
    finds("sleeps while", recipe="queue get", level=6, workers=1)


def test_simulation_catches_a_planted_bug_where_a_stopped_worker_uses_an_attempt(monkeypatch):
    monkeypatch.setattr(job_claim.JobClaim, "give_back", claim.Claim.abandon)
    finds("has lost an attempt", recipe="work", level=6, latency=0.2)


def test_simulation_catches_a_planted_bug_where_a_queue_wait_ends_at_its_first_failed_read(
    monkeypatch,
):
    monkeypatch.setattr(items, "through_outages", lambda _, request, *__: request())
    plan = {"faults": ("long outage",), "workers": 3}
    finds("the wait of .* ends with", recipe="queue claim", **plan)


def test_simulation_catches_a_planted_bug_where_double_barrier_leave_awaits_the_next_round(
    monkeypatch,
):
    def leave(self, deadline):
        self._opened = 2**62
        return sound(self, deadline)

    sound = barrier.DoubleBarrier._leave
    monkeypatch.setattr(barrier.DoubleBarrier, "_leave", leave)
    finds("does not finish", recipe="double barrier", clients=("asyncio",) * 2, rounds=5)


def test_simulation_catches_a_planted_bug_where_watch_resume_ignores_progress_responses(
    monkeypatch,
):
    def create(self):
        self._after_progress = 0
        return sound(self)

    sound = WatchPosition.create
    monkeypatch.setattr(WatchPosition, "create", create)
    finds("has missed nothing", recipe="watch", faults=("restart", "compaction"))


def test_simulation_catches_a_planted_bug_where_an_outage_ends_lead_for_good(monkeypatch):
    monkeypatch.setattr(leading.Leadership, "outlasts", lambda *_: False)
    finds("for good", recipe="lead", clients=("blocking",), faults=("long outage",))
