"""Starts that must not go on as they were asked to."""

import pytest

import pykvd
from pykvd import Config, Server
from tests.harness import free_port


def member(tmp_path, name, urls, **options):
    config = Config(
        name=name,
        listen_peer_urls=urls[name],
        initial_advertise_peer_urls=urls[name],
        initial_cluster=",".join(f"{each}={url}" for each, url in urls.items()),
        unsafe_no_fsync=True,
        **options,
    )
    return Server(config, data_dir=tmp_path / name, port=None)


@pytest.fixture
def urls():
    return {name: f"http://127.0.0.1:{free_port()}" for name in "ab"}


async def test_a_second_start_with_force_new_cluster_keeps_a_running_or_dead_peer(tmp_path, urls):
    def forced():
        return member(tmp_path, "a", {"a": urls["a"]}, force_new_cluster=True)

    second = member(tmp_path, "b", urls, initial_cluster_state="existing")
    try:
        async with forced() as first, first.client() as client:
            await client.cluster.add([urls["b"]], learner=True)
            await second.start(as_learner=True)
        async with forced() as first, first.client() as client:
            assert len(await client.cluster.members()) == 2
    finally:
        await second.stop()
    async with forced() as first, first.client() as client:
        assert len(await client.cluster.members()) == 2


async def test_starting_without_a_quorum_times_out_with_an_error_that_gives_the_reason(
    tmp_path, urls
):
    server = member(tmp_path, "a", urls)
    server.timeout = 0.3
    with pytest.raises(TimeoutError, match=r"not serving after 0\.3 s: \w"):
        await server.start()


def test_a_put_to_a_stopped_embedded_server_fails_as_definitely_not_applied():
    with pykvd.serve(port=None) as server, server.client() as client:
        server.stop()
        with pytest.raises(pykvd.client.EtcdError, match="not running") as raised:
            client.put("k", "v", timeout=0.1)
        assert not raised.value.maybe_applied
