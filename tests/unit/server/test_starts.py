"""Starts that must not go on as they were asked to."""

import errno
import socket
from copy import copy

import pytest

import pykvd
from pykvd import Config, Server
from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.common.platforms import socket_error
from pykvd.common.sockets.racing import PartlyRefusedError, Race, race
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


async def test_a_second_start_with_force_new_cluster_keeps_a_running_peer_but_drops_a_dead_peer(
    tmp_path, urls, monkeypatch
):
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
    monkeypatch.setattr(NodeConfig, "request_timeout", 1.0)  # how long it asks
    async with forced() as first, first.client() as client:
        assert len(await client.cluster.members()) == 1


@pytest.fixture
def silent_url():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize(
    ("fault", "members"),
    [
        ("silence", 3),
        (OSError(errno.ENETUNREACH, "Network is unreachable"), 3),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), 3),
        (PartlyRefusedError("another address is silent"), 3),
        ("removed", 1),
    ],
    ids=["silence", "unreachable", "unknown name", "partly refused", "silent, but removed"],
)
async def test_a_leftover_force_flag_acts_only_if_every_other_member_refuses_connections(
    tmp_path, urls, silent_url, monkeypatch, caplog, fault, members
):
    def forced():
        return member(tmp_path, "a", {"a": urls["a"]}, force_new_cluster=True, max_learners=2)

    async def connect(url, *rest, real=PeerChannel.connect, **options):
        if url == silent_url and isinstance(fault, OSError):
            raise copy(fault)
        return await real(url, *rest, **options)

    monkeypatch.setattr(PeerChannel, "connect", connect)
    async with forced() as first, first.client() as client:
        await client.cluster.add([urls["b"]], learner=True)
        await client.cluster.add([silent_url], learner=True)
        if fault == "removed":
            (silent,) = (x for x in await client.cluster.members() if silent_url in x.peer_urls)
            await client.cluster.remove(silent.id)
    monkeypatch.setattr(NodeConfig, "request_timeout", 1.0)  # how long it asks
    async with forced() as first, first.client() as client:
        assert len(await client.cluster.members()) == members
    assert ("make this empty file and restart" in caplog.text) == (members == 3)


@pytest.mark.parametrize(
    ("refusing", "unreachable"),
    [("127.0.0.1", "2001:db8::1"), ("::1", "127.0.0.2"), ("127.0.0.1", "127.0.0.2")],
)
async def test_a_leftover_force_flag_expels_no_peer_that_has_an_unreachable_address(
    tmp_path, monkeypatch, refusing, unreachable
):
    """The peer may serve at just that address, whichever IP family this member listens in."""
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    config = Config(
        listen_peer_urls=url,
        initial_advertise_peer_urls=url,
        initial_cluster=f"default={url}",
        force_new_cluster=True,
        unsafe_no_fsync=True,
    )

    def fail(_race, address):
        raise socket_error(errno.ECONNREFUSED if address == refusing else errno.ENETUNREACH)

    async def connect(*_, **__):
        race("peer.test", port, [unreachable, refusing], 60)

    monkeypatch.setattr(Race, "_begin", fail)
    monkeypatch.setattr(PeerChannel, "connect", connect)
    async with Server(config, data_dir=tmp_path, port=None) as first, first.client() as client:
        await client.cluster.add(["http://peer.test:2380"], learner=True)
    monkeypatch.setattr(NodeConfig, "request_timeout", 1.0)  # how long it asks
    async with Server(config, data_dir=tmp_path, port=None) as first, first.client() as client:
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
