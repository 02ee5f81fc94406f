"""Faults that releases have had, planted again: the model of the recipes has to find each."""

import pytest

from pykvd.client import errors
from pykvd.client.aio import acquisition
from pykvd.client.core.watching import WatchPosition
from pykvd.client.history import reverting, undoing_prefix
from pykvd.client.locks import acquisitions, barrier, election, leading, line
from pykvd.client.locks.contender import ContenderKey
from pykvd.client.queues import endings, getting, old_jobs, registration, search, upkeep
from pykvd.common.caller_warnings import warn_caller
from tests.unit.client.simulated.member import ETCD
from tests.unit.client.simulated.model import Run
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


def test_simulation_catches_a_planted_bug_where_an_interrupted_get_loses_its_job(monkeypatch):
    monkeypatch.setattr(getting, "_restore", lambda *_: iter(()))
    plan = {"faults": ("interrupts",), "latency": 0.2, "workers": 3, "clients": ("asyncio",) * 2}
    finds("is lost", recipe="priority get", **plan)


def test_simulation_catches_a_planted_bug_where_claiming_a_job_fails_in_a_full_store(monkeypatch):
    make = registration.WriteRequest
    monkeypatch.setattr(registration, "WriteRequest", lambda take=None, **_: make(take=take))
    finds("space exceeded", errors.NoSpace, recipe="queue claim", level=7, faults=("store quota",))


def test_simulation_catches_a_planted_bug_where_a_job_without_a_marker_stays(monkeypatch):
    monkeypatch.setattr(upkeep.Survey, "has_unmarked_jobs", False)
    finds("does not finish", recipe="queue claim", level=ETCD, workers=1, faults=("meddling",))


def test_simulation_catches_a_planted_bug_where_a_put_during_a_run_is_lost(monkeypatch):
    monkeypatch.setattr(endings, "_not_put_again", lambda *_: [])
    finds("never handled|overwritten a new job", recipe="named job")


def test_simulation_catches_a_planted_bug_where_a_hidden_old_item_is_adopted(monkeypatch):
    sound = old_jobs.OldJobs._job
    monkeypatch.setattr(old_jobs.OldJobs, "_job", lambda *given: sound(*given)._replace(delay=0))
    finds("gets b'delayed'", recipe="neighbours")


def test_simulation_catches_a_planted_bug_where_a_ready_job_wakes_no_worker(monkeypatch):
    monkeypatch.setattr(search.Search, "note", lambda *_: None)
    finds("sleeps while", recipe="queue get", level=7, workers=1)


def test_simulation_catches_a_planted_bug_where_a_stopped_worker_uses_an_attempt(monkeypatch):
    def counted(marker):
        return endings.Requeue(marker, marker.record._replace(attempts=marker.record.attempts + 1))

    monkeypatch.setattr(endings, "given_back", counted)
    finds("has lost an attempt", recipe="work", level=7, latency=0.2, faults=())


def test_simulation_catches_a_planted_bug_where_a_queue_wait_ends_at_its_first_failed_read(
    monkeypatch,
):
    monkeypatch.setattr(search, "through_outages", lambda _, request, *__: request())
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
