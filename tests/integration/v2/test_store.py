"""The v2 data are v3 data: seen, kept, saved and restored with them; and off unless asked for."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pykvd
from tests.harness import PYKVD, Server, running, wait_until
from tests.integration.pykvctl.runner import run_cli
from tests.integration.v2.exchanges import Watch, ask


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(PYKVD, ["--enable-v2"]) as server:
        yield server


def put(server: Server, key: str, form: str) -> None:
    assert ask(server, "PUT", f"/v2/keys/{key}", form).status in (200, 201)


def test_the_v2_api_is_off_by_default_and_its_404_names_the_flag() -> None:
    with running(PYKVD) as server:
        answer = ask(server, "GET", "/v2/keys/hello")
    assert answer.status == 404
    assert "/v3/kv/" in answer.text
    assert "--enable-v2" in answer.text


def test_v2_keys_are_readable_by_v3_clients_under_the_etcd_v2_prefix(server: Server) -> None:
    put(server, "app/name", "value=x")
    with pykvd.Client(server.endpoint) as client:
        value = client.get("/_etcd/v2/keys/app/name").value
    assert json.loads(value)["value"] == "x"


def test_foreign_v3_keys_under_the_v2_prefix_are_ignored(server: Server) -> None:
    with pykvd.Client(server.endpoint) as client:
        for key in ("keys/odd", "events/999", "leases/odd", "auth/users/odd", "other"):
            client.put(f"/_etcd/v2/{key}", "no JSON")
            client.delete(f"/_etcd/v2/{key}")
            client.put(f"/_etcd/v2/{key}", "[]")
    put(server, "after", "value=x")
    assert ask(server, "GET", "/v2/keys/odd").status == 404


def test_a_restart_keeps_keys_history_and_ttl(server: Server) -> None:
    put(server, "old", "value=1&ttl=300")
    put(server, "brief", "value=1&ttl=2")
    put(server, "past", "value=1")
    index = int(ask(server, "GET", "/v2/keys/past").index)
    put(server, "past", "value=2")
    server.stop()
    server.start()
    assert ask(server, "GET", f"/v2/keys/past?wait=true&waitIndex={index}").fields["node"] == {
        "key": "/past",
        "value": "1",
        "modifiedIndex": index,
        "createdIndex": index,
    }
    assert 200 < ask(server, "GET", "/v2/keys/old").fields["node"]["ttl"] <= 300
    # Its time was over, or nearly, while the server was down: watchers hear of it all the same.
    with Watch(server, f"/v2/keys/brief?wait=true&waitIndex={index}") as watch:
        assert json.loads(watch.line())["action"] == "expire"


def test_concurrent_v2_writes_get_consecutive_indexes_and_see_earlier_writes(
    server: Server,
) -> None:
    """They share transactions, and yet each change sees all that were made before it."""
    before = int(ask(server, "GET", "/v2/keys/").index)

    def work(number: int) -> list[int]:
        own = f"/v2/keys/many/{number}"
        answers = [
            ask(server, "PUT", "/v2/keys/many/first", f"value={number}&prevExist=false"),
            ask(server, "POST", "/v2/keys/many/queue", f"value={number}&ttl=100"),
            ask(server, "PUT", own, "value=1"),
            ask(server, "PUT", own, "value=2&prevValue=1"),
            ask(server, "PUT", "/v2/keys/many/shared", f"value={number}"),
            ask(server, "DELETE", f"{own}?prevValue=2"),
            ask(server, "PUT", own, "value=3&prevExist=true"),
        ]
        return [answer.status for answer in answers]

    with ThreadPoolExecutor(8) as pool:
        found = list(pool.map(work, range(24)))
    assert sorted(each[0] for each in found) == [201] + [412] * 23
    assert {tuple(each[1:4] + each[5:]) for each in found} == {(201, 201, 200, 200, 404)}
    assert sorted(each[4] for each in found) == [200] * 23 + [201]
    queue = ask(server, "GET", "/v2/keys/many/queue?sorted=true").fields["node"]["nodes"]
    assert len({node["createdIndex"] for node in queue}) == 24
    assert all(int(node["key"].rpartition("/")[2]) == node["createdIndex"] for node in queue)
    # Each change has used one index.
    assert int(ask(server, "GET", "/v2/keys/").index) == before + 1 + 24 * 5
    path = f"/v2/keys/?wait=true&recursive=true&stream=true&waitIndex={before + 1}"
    with Watch(server, path) as watch:
        events = [json.loads(watch.line())["node"]["modifiedIndex"] for _ in range(121)]
    assert events == list(range(before + 1, before + 122))


def test_a_restored_snapshot_has_the_v2_keys_and_a_higher_index(
    server: Server, tmp_path: Path
) -> None:
    put(server, "saved", "value=1")
    index = ask(server, "GET", "/v2/keys/saved").index
    backup = str(tmp_path / "backup.db")
    environ = {"ETCDCTL_ENDPOINTS": server.endpoint}
    assert run_cli(["snapshot", "save", backup], environ)[2] == 0
    put(server, "saved", "value=2")
    server.stop()
    server.data.rename(server.home / "earlier")
    restore = ["snapshot", "restore", backup, "--data-dir", str(server.data)]
    assert run_cli(restore, environ)[2] == 0
    server.start()
    answer = ask(server, "GET", "/v2/keys/saved")
    assert answer.fields["node"]["value"] == "1"
    assert int(answer.index) > int(index) + 10**9
    put(server, "saved", "value=3")


def test_a_v3_compaction_keeps_the_v2_watch_history(server: Server) -> None:
    put(server, "compacted", "value=1")
    with pykvd.Client(server.endpoint) as client:
        client.compact(client.put("x", "y").revision)
    index = int(ask(server, "GET", "/v2/keys/compacted").index)
    path = f"/v2/keys/compacted?wait=true&waitIndex={index}"
    assert ask(server, "GET", path).fields["node"]["value"] == "1"


def test_a_streaming_watch_from_a_past_index_delivers_past_and_new_events(server: Server) -> None:
    """etcd sends a stream the first past event, and then nothing any more."""
    put(server, "stream", "value=1")
    index = ask(server, "GET", "/v2/keys/stream").index
    put(server, "stream", "value=2")
    with Watch(server, f"/v2/keys/stream?wait=true&stream=true&waitIndex={index}") as watch:
        put(server, "stream", "value=3")
        values = [json.loads(watch.line())["node"]["value"] for _ in range(3)]
    assert values == ["1", "2", "3"]
    wait_until(
        lambda: ask(server, "GET", "/v2/stats/store").fields["watchers"] == 0,
        "the watcher to be forgotten",
    )
