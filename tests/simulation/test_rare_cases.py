"""Lives that seeds of the simulations drew, written out so that they outlast the generators."""

from __future__ import annotations

from functools import partial

import pytest

from pykvd.cluster import peer
from pykvd.cluster.autopilot import startup_policy
from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.membership import Action, Member
from tests.simulation.simulator.host import peer_url
from tests.simulation.simulator.lease_check import RETRY_SECONDS
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.rollout import Release
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.watch_client import PATIENCE_SECONDS
from tests.simulation.simulator.world import REST_SECONDS


def test_no_leader_is_elected_until_an_added_voter_needed_for_the_majority_starts() -> None:
    """The change was applied unanswered, so nobody started the voter (seed 700693)."""
    with Script(size=2) as script:
        leader = script.leader
        revision = script.put(leader, b"k")
        change = leader.node.reconfigurer.change

        async def replace_the_leader() -> None:
            await change(Action.ADD, Member(3, "", (peer_url(3),)))
            await change(Action.REMOVE, Member(leader.id, "", ()))

        leader.loop.run(lambda: leader.loop.create_task(replace_the_leader()))
        script.until(lambda: leader.gone)
        script.run(10.0)
        assert script.world.leader() is None
    # The healing has started it, and the checks have found a leader.
    assert script.world.members[3].node.store.revision == revision


def test_a_new_member_that_crashed_at_its_first_start_is_accepted_again() -> None:
    """It loses power as soon as the others know its name (ADR 13, seed 700450)."""
    with Script() as script:
        world, leader = script.world, script.leader
        world.operator.ask(leader, Action.ADD, Member(4, "", (peer_url(4),)))
        script.until_exactly(lambda: 4 in world.members)
        member = world.members[4]
        script.until_exactly(lambda: leader.node.local.membership.members[4].started)
        member.crash()
        member.start()
        script.until(lambda: member.serving)
        assert not world.counts["peer refused"]
        script.put(member, b"k")


@pytest.mark.parametrize("release", list(Release))
def test_an_initial_member_that_crashes_before_logging_any_entry_can_restart_and_serve(
    release: Release,
) -> None:
    """Its log hung, and the others knew its name (archiver's seed 7400859)."""
    script = Script(autopilot=True)
    for process in script.members:
        process.next_release = release
    late = script.members[2]
    late.disk.hung.add("log")

    def restart() -> None:
        assert script.members[0].serving
        late.crash()
        late.disk.hung.clear()
        late.start()

    script.world.scheduler.at(2.0, restart)
    with script:
        assert late.life == 2
        script.put(late, b"k")


def test_a_member_removed_during_its_startup_exits_and_the_cluster_keeps_accepting_writes() -> None:
    """Its start fails before the process has ended (seed 7500828)."""
    with Script() as script:
        leader, member = script.leader, script.followers[0]
        member.crash()
        script.world.network.cut([member.id], [leader.id])
        member.start()
        script.run(0.3)
        assert not member.serving
        script.world.operator.ask(leader, Action.REMOVE, Member(member.id, "", ()))
        script.until(lambda: member.gone)
        script.put(leader, b"k")


def test_a_simulated_watcher_logs_in_itself_when_its_shared_token_is_refused() -> None:
    """The administrator waited for a lost call, and did not renew it in time (seed 810367)."""
    with Script() as script:
        leader = script.leader
        script.put(leader, b"k")
        script.do(leader, Method.USER_ADD, rpc.AuthUserAddRequest(name="root", password="p0"))
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        script.do(leader, Method.USER_GRANT_ROLE, grant)
        script.do(leader, Method.AUTH_ENABLE, rpc.AuthEnableRequest())
        watch = script.watch(leader, 1)
        script.until(lambda: script.world.counts["watch refused"])
        assert watch.missing()
    assert not watch.missing()


def test_a_simulated_watcher_misses_no_event_after_a_corrupt_alarm_ends_its_stream() -> None:
    """It took the end for silence, and was still waiting when the run ended (seed 20270444)."""
    with Script() as script:
        leader, member = script.leader, script.followers[0]
        alarm = partial(rpc.AlarmRequest, memberID=member.id, alarm=rpc.CORRUPT)
        script.do(leader, Method.ALARM, alarm(action="ACTIVATE"))
        script.world.healed = True
        watch = script.watch(member, 1)
        first = watch._stream
        script.until(lambda: first.done)
        script.do(leader, Method.ALARM, alarm(action="DEACTIVATE"))
        script.put(leader, b"k")
        script.run(PATIENCE_SECONDS)
        assert not watch.missing()


def test_a_simulated_peer_call_to_a_never_started_member_gets_connection_refused() -> None:
    """It was added, and nobody has started it (seed 7600717)."""
    with Script() as script:
        loop, refusals = script.leader.loop, []

        async def ask() -> None:
            with pytest.raises(ConnectionRefusedError) as refusal:
                await peer.ask(peer_url(4), "/pykvd.peer.Peer/Meet", b"", 1.0)
            refusals.append(refusal)

        loop.run(lambda: loop.create_task(ask()))
        script.until(lambda: refusals)


def test_a_wiped_member_does_not_vote_while_the_only_peer_that_responds_also_has_no_data() -> None:
    """That one cannot say that it has run, and makes no majority (seed 7702045)."""
    members = tuple(Member(each, "", (peer_url(each),)) for each in (1, 2, 3))
    disk = startup_policy.Data(startup_policy.MemberState(1, members, member_id=2), is_blank=True)
    newcomer = startup_policy.Newcomer(BootstrapMember("m3", (peer_url(3),)), "nonce")
    heard = startup_policy.PeerReports({peer_url(1): None, peer_url(3): newcomer})
    assert startup_policy.decide(disk, heard) == startup_policy.Wait(
        "waiting for other members before voting"
    )


def test_a_lease_that_expired_under_a_corrupt_alarm_is_revoked_once_it_is_disarmed() -> None:
    """Only refused commands showed how long the alarm lasted (seed 7801996)."""
    with Script() as script:
        leader, checks = script.leader, script.world.checks
        alarm = partial(rpc.AlarmRequest, memberID=leader.id, alarm=rpc.CORRUPT)
        script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=1, TTL=2))
        script.do(leader, Method.ALARM, alarm(action="ACTIVATE"))
        script.run(30.0)
        assert 1 not in checks.truth.lease_ends
        script.do(leader, Method.ALARM, alarm(action="DEACTIVATE"))
        script.until(lambda: 1 in checks.truth.lease_ends)
        assert checks.truth.lease_ends[1].time < checks.commands.corrupt_until + RETRY_SECONDS


def test_a_member_with_an_empty_log_does_not_vote_until_most_initial_members_respond() -> None:
    """One of four has left and one is lost; it cannot tell that it never voted (seed 7901172)."""
    one, two, three, four = (Member(each, "", (peer_url(each),)) for each in (1, 2, 3, 4))
    disk = startup_policy.Data(
        startup_policy.MemberState(1, (one, two, three, four), member_id=2), is_blank=True
    )
    heard = startup_policy.PeerReports(
        {peer_url(4): startup_policy.MemberState(1, (one, two, four), member_id=4)}
    )
    assert startup_policy.decide(disk, heard) == startup_policy.Wait(
        "waiting for other members before voting"
    )


def test_the_simulated_log_writes_nothing_after_its_stop():
    """A sync ended between the close and the exit of a busy process (seed 8181412)."""
    with Script() as script:
        member, done = script.followers[0], []

        def close_while_syncing():
            for _ in range(2):
                member.node.log.submit([], lambda: done.append(True))
            member.node.close()

        member.loop.run(close_while_syncing)
        script.run(0.1)
        member._exit()
        assert not done


def test_autopilot_joins_four_new_members_despite_slow_snapshots_and_a_one_learner_limit() -> None:
    """Each needs a snapshot, so the last one took longer than the quiet phase (seed 8411577)."""
    slow = {"snapshot_count": 20, "snapshot_catchup": 50, "snapshot_seconds": 2.5}
    with Script(size=2, autopilot=True, max_learners=1, **slow) as script:
        for _ in range(100):
            script.put(script.leader, b"k")
        for number in range(3, 7):
            script.world.fleet.host(number).seek()
    assert [each.serving for each in script.members] == [True] * 6


def test_a_watch_on_a_long_history_gets_its_first_events_before_the_clients_timeout() -> None:
    """Else a client that leaves silent members never catches up (seed 4221002873)."""
    with Script(size=1, page=3, step_seconds=0.05, pauses=0.5) as script:
        for _ in range(200):
            script.put(script.leader, b"k")
        watch = script.watch(script.leader, 2)
        script.run(PATIENCE_SECONDS)
        assert watch.next > 2
        script.until(lambda: not watch.missing())


def begin_silent_scan(script):
    """Returns a watcher for which only the last of many revisions has an event."""
    for key in [b"k0"] * 100 + [b"k1"]:
        script.put(script.leader, key)
    watch = script.watch(script.leader, 2)
    watch.key = b"k1"
    watch.connect(script.leader)
    return watch


def test_a_watch_catches_up_although_its_history_scan_outlasts_the_watchers_timeout() -> None:
    """It gave up and began again, for ever (seed 310354)."""
    with Script(size=1, page=3, step_seconds=0.05, pauses=0.5, quiet_seconds=60.0) as script:
        watch = begin_silent_scan(script)
        watch._check_on_it()
        script.run(3 * PATIENCE_SECONDS)
        assert watch.missing()
    assert not watch.missing()


def test_a_simulation_run_is_extended_until_a_watchs_long_history_scan_has_finished() -> None:
    """Seed 1411471484."""
    with Script(size=1, page=3, step_seconds=0.05, pauses=0.5, quiet_seconds=1.0) as script:
        begin_silent_scan(script)
    assert script.world.scheduler.now > script.world.end + REST_SECONDS


def test_a_simulation_run_is_extended_until_a_backlog_of_puts_is_applied() -> None:
    """Seed 31000127."""
    with Script(size=1, step_seconds=0.05, pauses=1.0, quiet_seconds=1.0) as script:
        for _ in range(300):
            put = rpc.PutRequest(key=b"k", value=b"%d" % script.number)
            script.ask(script.leader, Method.PUT, put)
    assert script.world.scheduler.now > script.world.end + REST_SECONDS
