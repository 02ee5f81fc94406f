"""How the recipes' objects print, and which durations they take."""

from datetime import timedelta

import pytest

import pykvd


@pytest.fixture(scope="module")
def client():
    with pykvd.serve(port=0) as server, server.client() as client:
        yield client


def test_the_repr_of_a_recipe_shows_its_name_but_not_its_value(client):
    election = client.election("vote", value="secret")
    client.put("flags/a", "secret")
    with client.register("me", "secret") as registration, client.mirror("flags/") as mirror:
        assert repr(registration) == "<Registration b'me'>"
        assert repr(mirror) == f"<Mirror of b'flags/', 1 keys at revision {mirror.revision}>"
    assert repr(client.lock("printer")) == "<Lock b'printer'>"
    assert repr(client.semaphore("api", 3)) == "<Semaphore b'api', n=3>"
    assert repr(election) == "<Election b'vote'>"
    assert repr(election.observe()) == "<Observer of b'vote'>"
    term = client.lead("job", lambda term: term, value="secret")
    assert repr(term) == f"<Term of b'job', revision {term.revision}>"
    assert client.stm(repr) == "<STM of in-process>"


@pytest.mark.parametrize("ttl", [59.2, timedelta(seconds=59.2)])
def test_recipes_round_a_fractional_ttl_up_to_whole_seconds(client, ttl):
    minute = timedelta(minutes=1)
    for contest in (
        client.lock("a", ttl=ttl, timeout=minute),
        client.semaphore("a", 2, ttl=ttl, timeout=minute),
        client.election("a", ttl=ttl, timeout=minute),
    ):
        with contest:
            assert contest.lease.info().granted_ttl == 60

    def work(term):
        return term.sleep(timedelta(milliseconds=1)) and term.lease.info().granted_ttl

    assert client.lead("a", work, ttl=ttl, grace=timedelta(seconds=1)) == 60
    client.stm(lambda stm: stm.put("brief", "", ttl=ttl), timeout=minute)
    with client.register("a", ttl=ttl, timeout=minute):
        for key in ("a", "brief"):
            assert client.existing_lease(client.get(key).lease).ttl == 60
