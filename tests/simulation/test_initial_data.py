"""The table of what three members start from, under which token, and in which order (ADR 9)."""

from itertools import permutations, product

import pytest

from pykvd.common.corruption import OTHER_DATA
from tests.simulation.simulator.site import SERVING_SECONDS, site_of
from tests.simulation.simulator.site_starts import (
    ALL_STARTS,
    EMPTY,
    LAYOUT,
    OLD_DIRECTORY,
    fill_disk,
    made_sources,
    prepare,
)

#: With the old token the members get the IDs that they had when the backups were made.
TOKENS = {"old token": "etcd-cluster", "new token": "restored"}
#: Seconds between two starts: enough for the first two members to serve before the third begins.
PAUSE = 8.0


@pytest.fixture(scope="module")
def sources():
    with made_sources() as made:
        yield made


def start_in_order(site, order, pause=PAUSE):
    for number in order:
        site.machines[number].start()
        site.wait(pause)


def starts_that_serve(site, starts):
    """What the members began with that have acknowledged a write at any time."""
    return [starts[each.number] for each in site.serving_since(0.0)]


def waits_for_equal_data(machine):
    return OTHER_DATA in machine.network.node.event_log.abstaining


@pytest.mark.in_ci(
    "empty-snapshot-*",
    "snapshot-other users-old token",
    "snapshot-empty-new token",
    "etcd-later etcd-new token",
    "snapshot-old directory-old token",
)
@pytest.mark.parametrize(
    ("pair", "third", "token"),
    [(*starts, token) for starts, token in product(permutations(ALL_STARTS, 2), TOKENS)],
)
def test_a_member_bootstrapped_from_other_data_than_its_two_peers_never_serves_clients(
    sources, pair, third, token
):
    starts = (pair, pair, third)
    for order, pause in (
        ((2, 0, 1), PAUSE),
        ((0, 2, 1), PAUSE),
        ((0, 1, 2), PAUSE),
        ((0, 1, 2), 0),
    ):
        with site_of(layout=LAYOUT) as site:
            prepare(site, sources, starts, TOKENS[token])
            start_in_order(site, order, pause)
            site.wait(PAUSE)
            serving = starts_that_serve(site, starts)
            assert third not in serving, order
            if order[-1] == 2 and pause:
                assert serving == [pair, pair]
            elif OLD_DIRECTORY not in starts:
                assert serving == []
                assert all(map(waits_for_equal_data, site.machines))


@pytest.mark.in_ci("new token")
@pytest.mark.parametrize("token", TOKENS)
def test_three_members_with_different_initial_data_never_serve_in_any_start_order(sources, token):
    for starts in permutations(("snapshot", "later", OLD_DIRECTORY)):
        with site_of(layout=LAYOUT) as site:
            prepare(site, sources, starts, TOKENS[token])
            start_in_order(site, (0, 1, 2))
            assert starts_that_serve(site, starts) == []


@pytest.mark.in_ci("later etcd-old token", "backup-new token")
@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("start", ALL_STARTS)
def test_members_bootstrapped_from_equal_data_form_a_cluster_even_if_the_third_starts_late(
    sources, start, token
):
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, (start,) * 3, TOKENS[token])
        start_in_order(site, (0, 1))
        start_in_order(site, (0, 1, 2), pause=0)
        site.await_one_cluster()


def test_restored_members_keep_an_empty_member_from_serving_even_after_they_restart(sources):
    starts = ("snapshot", "snapshot", EMPTY)
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, starts, "restored")
        start_in_order(site, (0, 1, 0, 1, 2))
        assert waits_for_equal_data(site.machines[2])
        assert starts_that_serve(site, starts) == ["snapshot"] * 2


@pytest.mark.parametrize("token", TOKENS)
def test_empty_members_still_refuse_to_serve_after_their_snapshot_restored_peer_stops(
    sources, token
):
    starts = (EMPTY, EMPTY, "snapshot")
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, starts, TOKENS[token])
        start_in_order(site, (2, 0, 1), pause=2.0)
        site.machines[2].stop()
        site.wait(SERVING_SECONDS)
        assert starts_that_serve(site, starts) == []


def test_empty_members_do_not_bootstrap_beside_a_member_restored_with_another_token(sources):
    starts = (EMPTY, EMPTY, "snapshot")
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, starts, "restored")
        for machine in site.machines:
            machine.options.clear()
        start_in_order(site, (2, 0, 1))
        assert all(map(waits_for_equal_data, site.machines))


@pytest.mark.parametrize("token", TOKENS)
def test_empty_members_do_not_bootstrap_beside_a_peer_restored_as_a_single_node_cluster(
    sources, token
):
    with site_of(layout=LAYOUT) as site:
        alone, *empty = site.machines
        prepare(site, sources, (EMPTY,) * 3, TOKENS[token])
        alone.options["initial_cluster"] = f"m0={alone.url}"
        fill_disk(alone, sources, "snapshot")
        start_in_order(site, (0, 1, 2))
        assert list(site.serving_since(0.0)) == [alone]
        assert all(map(waits_for_equal_data, empty))


def test_empty_members_joining_a_restored_member_wait_and_advise_restoring_the_same_backup(sources):
    with site_of(layout=LAYOUT._replace(joins=True)) as site:
        prepare(site, sources, ("snapshot", EMPTY, EMPTY), "restored")
        for machine in site.machines:
            machine.options.clear()
        start_in_order(site, (0, 1, 2))
        for machine in site.machines[1:]:
            assert "restore the same backup here" in machine.waiting_for


def test_bootstrap_blocked_by_differing_snapshots_completes_once_all_restore_the_same_file(sources):
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, ("snapshot", "snapshot", "later"), "etcd-cluster")
        start_in_order(site, (2, 0, 1), pause=2.0)
        odd = site.machines[2]
        odd.stop()
        odd.disk = site.new_disk()
        fill_disk(odd, sources, "snapshot")
        odd.start()
        site.await_one_cluster()
        assert not any(each.endings for each in site.machines)


def test_members_restored_from_different_snapshots_do_not_serve_with_an_unrestored_third(sources):
    starts = ("snapshot", "later", OLD_DIRECTORY)
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, starts, "restored")
        first, second, old = site.machines
        old.start()
        for starting, unheard in ((first, second), (second, first)):
            site.cut([unheard])
            starting.start()
            site.wait(PAUSE)
        site.cut([])
        site.wait(SERVING_SECONDS)
        assert starts_that_serve(site, starts) == []


@pytest.mark.parametrize("token", TOKENS)
def test_two_empty_joining_members_and_a_restored_member_all_wait_instead_of_serving(
    sources, token
):
    starts = ("snapshot", EMPTY, EMPTY)
    with site_of(layout=LAYOUT._replace(joins=True)) as site:
        prepare(site, sources, starts, TOKENS[token])
        start_in_order(site, (0, 1, 2))
        site.wait(SERVING_SECONDS)
        assert starts_that_serve(site, starts) == []
        assert waits_for_equal_data(site.machines[0])
