"""Lost and returning disks, on virtual time (`site`); planted faults show that it can fail."""

import secrets
from collections import Counter

import pytest

from pykvd.cluster.autopilot.bootstrap import to_propose
from pykvd.store.apply.cluster_state import identity_request
from tests.simulation.simulator.run import SeedFailed
from tests.simulation.simulator.site import run_site

SEEDS_MAX = 200


def take_any_disk(patch):
    patch.setattr("pykvd.cluster.peer.inbound.refusal", lambda *_: "")
    patch.setattr(
        "pykvd.cluster.discovery.join_loop.to_propose", lambda *given: to_propose(*given[:2])
    )


def forget_clusters(patch):
    patch.setattr("pykvd.store.datadir.known_cluster.KnownCluster.note", lambda *_: None)


def keep_identity_when_forced(patch):
    patch.setattr(
        "pykvd.cluster.node.force_new_cluster.identity_request",
        lambda new, **_: identity_request(new),
    )


#: Each fault, and how it shows.
PLANTED = {
    take_any_disk: "now serves",
    forget_clusters: "though it knows of another",
    keep_identity_when_forced: "two clusters|has lost",
}


@pytest.mark.parametrize("seed", range(2))
def test_no_cluster_splits_or_takes_an_old_disk(seed):
    assert run_site(seed)["clusters"]


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_new_runs_hold_and_reach_the_rare_paths():
    first = secrets.randbits(32)
    counts = sum(map(run_site, range(first, first + SEEDS_MAX)), Counter())
    assert all(
        counts[each] for each in ("old disk refused", "bootstrap withheld", "recovered by force")
    )


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("plant", PLANTED, ids=lambda plant: plant.__name__)
def test_a_planted_fault_is_found(plant, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(SeedFailed, match=PLANTED[plant]):
        list(map(run_site, range(SEEDS_MAX)))
