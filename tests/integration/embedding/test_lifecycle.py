"""An embedded member joins, leaves, rejoins and fails as the command does."""

import asyncio
import shutil
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import pykvd
from pykvd.client import EtcdError
from pykvd.embed import RemovedError
from pykvd.store.wal import DataDirLockedError
from tests.harness import free_port
from tests.integration.store.descriptors import redirect


def configs(home):
    urls = [f"http://127.0.0.1:{free_port()}" for _ in range(3)]
    return [
        pykvd.Config(
            name=name,
            data_dir=home / name,
            listen_peer_urls=url,
            initial_advertise_peer_urls=url,
            join=urls,
            bootstrap_expect=3,
            stabilization_time=0.1,
            heartbeat_interval=50,
            election_timeout=500,
            strict_reconfig_check=False,
            unsafe_no_fsync=True,
        )
        for name, url in zip("abc", urls, strict=True)
    ]


@pytest.fixture
def three(tmp_path):
    """A client of member a, and member c."""
    with ExitStack() as ends:
        servers = [pykvd.serve(each, port=None) for each in configs(tmp_path)]
        for each in servers:
            ends.callback(each.kill)
            each.begin()
        for each in servers:
            each.start()
        client = ends.enter_context(servers[0].client())
        client.put("k", "v")
        yield client, servers[2]


def voters(client):
    return {each.name: each.id for each in client.cluster.members() if not each.is_learner}


def test_a_wiped_embedded_member_has_rejoined_as_a_voter_when_its_start_returns(three):
    client, lost = three
    lost.close()
    shutil.rmtree(lost.config.data_dir)
    with pykvd.serve(replace(lost.config, leave_on_stop=True)) as server, server.client() as own:
        assert "c" in voters(client)
        assert own.get("k").value == b"v"
    assert sorted(voters(client)) == ["a", "b"]
    assert server.failure is None


@contextmanager
def second_member(home, stabilization_time):
    """The options to join a running cluster of one."""
    first, second, _ = (
        replace(each, bootstrap_expect=0, stabilization_time=stabilization_time)
        for each in configs(home)
    )
    with pykvd.serve(replace(first, join=()), port=None):
        yield second


def test_the_start_timeout_of_a_joining_member_is_extended_for_its_learner_promotion(tmp_path):
    with (
        second_member(tmp_path, stabilization_time=4) as config,
        pykvd.serve(config, port=None, timeout=4) as server,
        server.client() as client,
    ):
        assert server.in_process
        assert sorted(voters(client)) == ["a", "b"]


def test_a_joining_members_start_times_out_if_it_is_never_promoted_from_learner(tmp_path):
    with (
        second_member(tmp_path, stabilization_time=3600) as config,
        pytest.raises(TimeoutError, match="waiting to be promoted"),
        pykvd.serve(replace(config, stabilization_time=0.01), port=None, timeout=4),
    ):
        pass


async def test_a_damaged_async_embedded_member_rejoins_under_a_new_id(three):
    client, damaged = three
    before = voters(client)["c"]
    damaged.close()
    spoil(damaged.config.data_dir)
    async with pykvd.Server(replace(damaged.config, on_damage="rejoin")) as server:
        async with server.client() as own:
            assert (await own.get("k")).value == b"v"
        assert (await asyncio.to_thread(voters, client))["c"] != before


def spoil(directory):
    (file,) = Path(directory).rglob("data.mdb")
    file.write_bytes(b"x" * file.stat().st_size)


def test_a_removed_embedded_member_raises_and_rejoins_once_its_removal_file_is_deleted(three):
    client, removed = three
    removed.restart()  # so that it does not lead
    before = voters(client)["c"]
    client.cluster.remove(before)
    assert isinstance(removed.wait_failed(), RemovedError)
    assert not removed.running
    alone = replace(removed.config, join=(), bootstrap_expect=0)
    with pytest.raises(RemovedError), pykvd.serve(alone):
        pass
    Path(removed.config.data_dir, "member", "left").unlink()
    removed.start()
    assert removed.failure is None
    assert voters(client)["c"] != before


def test_a_wal_write_failure_stops_an_embedded_server_and_is_returned_by_wait_failed(
    tmp_path, caplog
):
    with pykvd.serve(data_dir=tmp_path) as server, server.client() as client:
        assert server.wait_failed(0) is None
        assert redirect(".wal", tmp_path, "/dev/full") == 1
        with pytest.raises(EtcdError):
            client.put("k", "v")
        failure = server.wait_failed()
        with pytest.raises(EtcdError) as caught:
            client.get("k", timeout=1)
    assert server.failure is failure
    assert f"not running: {failure}" in str(caught.value)
    assert f"the embedded server has stopped error={failure}" in caplog.text


async def test_an_async_start_without_a_quorum_raises_on_timeout_or_on_close(tmp_path):
    config = configs(tmp_path)[0]
    with pytest.raises(TimeoutError, match=r"not serving after 0\.1 s"):
        async with pykvd.Server(config, port=0, timeout=0.1):
            pass
    server = pykvd.Server(config, port=None)
    error, _ = await asyncio.gather(server.start(), server.close(), return_exceptions=True)
    assert str(error) == "the server was stopped before it was ready"


def test_serve_on_a_data_directory_in_use_raises_with_a_hint_to_use_pykvd_open(tmp_path):
    with (
        pykvd.serve(data_dir=tmp_path),
        pytest.raises(pykvd.DataDirLockedError, match=r"pykvd\.open\(path\)") as caught,
        pykvd.serve(data_dir=tmp_path),
    ):
        pass
    assert isinstance(caught.value, DataDirLockedError)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("workers", 1),
        ("log_level", "warn"),
        ("log_format", "console"),
        ("log_outputs", "file"),
        ("enable_log_rotation", True),
        ("log_rotation_config_json", "{}"),
        ("max_wals", 1),
    ],
)
def test_serve_warns_of_a_config_option_that_cannot_work_in_an_embedded_server(name, value):
    with pytest.warns(RuntimeWarning, match=f"^{name} ") as seen:
        pykvd.serve(pykvd.Config(**{name: value})).close()
    assert [each.filename for each in seen] == [__file__]
