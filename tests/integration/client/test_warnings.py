"""Correct programs run in silence, and `-W error` hides no warning."""

import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import pykvd
from tests.harness import PYKVD, running, wait_until


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as server:
        yield server


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint) as client:
        yield client


@pytest.fixture
def shown():
    with warnings.catch_warnings(record=True, action="error") as seen:
        yield seen


def test_acquiring_a_semaphore_in_one_thread_and_releasing_it_in_another_gives_no_warning(
    client, name, shown
):
    def job(place):
        wait_until(lambda: client.count(name, prefix=True) == 3, "the dispatcher's wait")
        place.release()

    first, second, third = (client.semaphore(name, 2) for _ in range(3))
    assert first.acquire()
    assert second.acquire()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(job, first)
        assert third.acquire()
    assert shown == []


def test_repeated_election_campaigns_from_new_threads_give_no_warning(client, name, shown):
    warnings.simplefilter("always")
    election = client.election(name)
    for _ in range(2):
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(election.campaign).result()
    election.resign()
    assert (client.count(name, prefix=True), shown) == (0, [])


def test_resigning_from_another_thread_after_a_lost_leadership_gives_no_warning(
    client, name, shown
):
    election = client.election(name)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        assert one.submit(election.campaign).result()
        client.delete(election.key)
        assert two.submit(election.campaign).result()
        election.resign()
    assert (client.count(name, prefix=True), shown) == (0, [])


def test_embedded_server_with_a_relative_unix_peer_url_starts_without_a_warning(
    tmp_path, monkeypatch, shown
):
    monkeypatch.chdir(tmp_path)
    config = pykvd.Config(listen_peer_urls="unix://peer")
    with pykvd.serve(config, data_dir="data", port=None) as server, server.client() as client:
        assert client.get("k") is None
    assert shown == []


def test_quorum_warning_on_adding_a_second_voter_does_not_raise_when_warnings_are_errors(shown):
    with pykvd.serve_cluster(1) as cluster, cluster.client() as client:
        assert client.cluster.add([f"http://127.0.0.1:{cluster[0].port}"]).id
    (warning,) = shown
    assert "takes no writes" in str(warning.message)
    assert warning.filename == __file__


def test_sync_client_lead_refuses_a_coroutine_or_generator_function(client, name):
    async def coroutine(_):
        pass

    def generator(_):
        yield

    for work in coroutine, generator, lambda term: coroutine(term.lease):
        with pytest.raises(TypeError, match="after resigning"):
            client.lead(name, work)
        wait_until(lambda: not client.count(name, prefix=True), "the resignation")
    assert list(client.lead(name, lambda _: (each for each in "ab"))) == ["a", "b"]
