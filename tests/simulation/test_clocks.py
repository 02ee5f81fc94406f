"""A member that starts with a wrong clock soon takes the time of the others."""

import pytest

from pykvd.api.v3.timeline import UNCERTAIN
from pykvd.cluster.maintenance.prober import Prober
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.script import Script


@pytest.mark.parametrize("error", [-86400.0, 86400.0])
@pytest.mark.parametrize("unreachable", [1, 2])
def test_a_member_with_a_wrong_clock_adopts_its_peers_time_although_first_probes_are_lost(
    error, unreachable, monkeypatch
):
    with Script() as script:
        member, *others = script.members
        start, probing = Prober.start, []

        def start_cut_off(prober):
            script.cut([member], others[:unreachable])
            probing.append(prober)
            return start(prober)

        monkeypatch.setattr(Prober, "start", start_cut_off)
        member.crash()
        member.clock_error = error
        member.start()
        script.until_exactly(lambda: probing)
        script.run(0.5)
        script.reconnect()
        script.run(0.5)
        shown = member.node.clock.time_ns()
        assert shown == pytest.approx(right_time(script.world.scheduler.now), abs=1e9)


def restart_an_hour_behind(member):
    member.crash()
    member.clock_error = -3600.0
    member.start()


def error_of_a_write(script, member):
    asked = pb.TimesRequest(revisions=[script.put(member, b"k")])
    (time_ns,) = script.do(member, Method.TIMES, asked).times_ns
    return (time_ns - right_time(script.world.scheduler.now)) / 1e9


@pytest.mark.parametrize("alone_seconds", [0.0, 10.0])
def test_the_first_write_of_a_member_restarted_with_a_slow_clock_gets_a_correct_timestamp(
    alone_seconds,
):
    with Script() as script:
        member, late = script.followers
        script.isolate(member)
        restart_an_hour_behind(member)
        script.run(alone_seconds)
        script.reconnect()
        script.cut([member], [late])
        script.world.scheduler.after(0.5, script.reconnect)
        script.until_exactly(lambda: member.serving)
        assert abs(error_of_a_write(script, member)) < 1


def test_a_member_corrects_its_wrong_clock_even_if_it_reaches_only_one_peer_at_a_time():
    """Seed 8003993."""
    with Script() as script:
        leader, (member, late) = script.leader, script.followers
        script.cut([member], [late])
        restart_an_hour_behind(member)
        script.until(lambda: member.serving)
        script.reconnect()
        script.cut([member], [leader])
        script.run(0.5)
        script.reconnect()
        script.cut([member], [late])
        assert abs(error_of_a_write(script, member)) < 1


def test_a_member_timestamps_writes_by_its_own_wrong_clock_if_no_majority_of_clocks_agrees():
    """It dates by its own clock, as the manual says (seed 8131997)."""
    with Script() as script:
        member, dead = script.followers
        dead.crash()
        restart_an_hour_behind(member)
        script.run(2.0)
        assert error_of_a_write(script, member) == pytest.approx(-3600, abs=1)


@pytest.mark.parametrize(("delay", "error"), [(2.0, ""), (5.0, UNCERTAIN)], ids=["9s", "12s"])
def test_a_delayed_write_makes_revision_at_time_queries_uncertain_only_until_the_next_write(
    delay, error
):
    """The log cannot tell them apart; the next write outvotes the late one (seed 2700300128)."""
    with Script() as script:
        world, leader, behind = script.world, script.leader, script.followers[0]
        behind.clock_error = -7.0
        world.network.occupy = lambda source, *_: delay * (source == behind.id)
        script.ask(behind, Method.PUT, rpc.PutRequest(key=b"k", value=b"%d" % script.number))
        script.run(delay - 1.8)
        first = script.put(leader, b"k")
        script.run(1.2)
        between = pb.RevisionAtRequest(time_ns=right_time(world.scheduler.now - 0.1))
        second = script.put(leader, b"k")
        script.until(lambda: script.get(leader, b"k").header.revision > second)
        del world.network.occupy
        asked = script.ask(leader, Method.REVISION_AT, between)
        script.run(1.0)
        assert (world.clocks.agree, asked.error) == (True, error)
        script.put(leader, b"k")
        assert script.do(leader, Method.REVISION_AT, between).revision == first
