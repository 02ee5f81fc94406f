"""What `lead` does with the exception of its work in an outage."""

from functools import partial

import pytest

import pykvd
from pykvd.client import errors
from tests.unit.client.simulated.plan import KINDS
from tests.unit.client.simulated.world import World
from tests.unit.client.virtual_runs import as_actor


@pytest.fixture
def world():
    return World(1, identifies=True)


def begin_outage(world, seconds):
    world.network.after(0.0, world.store.crash)
    world.network.after(seconds, world.store.start)


def lead(actor, work, **options):
    return actor.do(partial(actor.client.lead, "x", actor.function(work), **options))


@pytest.mark.parametrize("kind", KINDS)
def test_lead_campaigns_again_if_an_outage_ends_the_term_and_then_a_write_of_the_work(
    world, kind, caplog
):
    async def scenario(actor):
        terms = []

        async def work(term):
            terms.append(term.revision)
            if len(terms) == 1:
                begin_outage(world, 30)
            try:
                await actor.sleep(1)
                await actor.do(partial(actor.client.put, "page", "1"))
            finally:  # asyncio has cancelled the put
                await actor.do(partial(actor.client.delete, "page"))
            return "done"

        assert await lead(actor, work, ttl=10) == "done"
        assert terms[0] < terms[1]
        assert len(terms) == 2

    as_actor(world, kind, scenario)
    assert "campaigning for b'x' again: its work failed after the term" in caplog.text


@pytest.mark.parametrize("kind", KINDS)
def test_lead_passes_on_an_unavailable_that_the_work_raises_while_it_leads(world, kind):
    async def scenario(actor):
        async def work(_):
            begin_outage(world, 15)
            await actor.sleep(1)
            await actor.do(partial(actor.client.put, "page", "1"))

        with pytest.raises(errors.Unavailable):
            await lead(actor, work, ttl=600)

    as_actor(world, kind, scenario)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "failure", [errors.PermanentlyUnavailable, errors.PermissionDenied, TimeoutError, ValueError]
)
def test_lead_passes_on_any_other_exception_also_after_the_term(world, kind, failure):
    async def scenario(actor):
        async def work(term):
            term.lease.let_go()
            raise failure

        with pytest.raises(failure):
            await lead(actor, work)
        assert not world.store.leases

    as_actor(world, kind, scenario)


class Killed(BaseException):
    """Like the GreenletExit with which gevent kills a greenlet."""


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit, Killed])
def test_an_interrupt_ends_lead_although_an_outage_fails_the_cleanup_of_the_work(interrupt):
    with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
        terms = []

        def work(term):
            terms.append(term)
            if len(terms) > 1:
                return
            server.stop()
            term.lease.let_go()
            try:
                raise interrupt
            finally:
                try:
                    client.delete("status", timeout=0.2)
                finally:
                    server.start()

        with pytest.raises(errors.Unavailable):
            client.lead("x", work)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("one_way", "grace"), [(0.42, 2), (0.5, 1.25), (0.55, 1)])
def test_a_new_clients_first_term_lasts_on_a_slow_link(world, kind, one_way, grace, monkeypatch):
    async def scenario(actor):
        terms = []

        async def work(term):
            terms.append(term.revision)
            if len(terms) == 1:
                await actor.sleep(20)
            return term.leading

        assert await lead(actor, work, ttl=5, grace=grace)
        assert len(terms) == 1

    monkeypatch.setattr(world.network, "delay", lambda: one_way)
    as_actor(world, kind, scenario)
