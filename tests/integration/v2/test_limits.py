"""Directories with TTLs in them, very deep keys, and bytes that are not UTF-8."""

import json
from collections.abc import Iterator

import pytest

import pykvd
from pykvd.client.txn import put
from tests.harness import PYKVD, Server, running
from tests.integration.v2.exchanges import ask, wait_for_expiry


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(PYKVD, ["--enable-v2"]) as server:
        yield server


def status(server: Server, method: str, key: str) -> int:
    return ask(server, method, f"/v2/keys/{key}").status


def test_deleting_a_v2_directory_cancels_its_keys_ttls_so_recreated_keys_do_not_expire(
    server: Server,
) -> None:
    for key in ("service/leader?value=a&ttl=300", "service/a/b?dir=true&ttl=300"):
        assert status(server, "PUT", key) == 201
    assert status(server, "PUT", "service/a/b/c?value=a&ttl=300") == 201
    deleted = int(ask(server, "DELETE", "/v2/keys/service?recursive=true").index)
    assert status(server, "PUT", "service/leader?value=b") == 201
    wait_for_expiry(server)
    found = ask(server, "GET", "/v2/keys/service/leader")
    assert (found.status, int(found.index)) == (200, deleted + 3)


def test_keys_deeper_than_the_limit_are_refused_without_a_write(server: Server) -> None:
    assert status(server, "PUT", "deep" + "/a" * 255) == 201
    before = ask(server, "GET", "/v2/keys/").index
    for method, key, cause in (
        ("PUT", "deep" + "/b" * 256, "the key has 257 levels; the limit is 256"),
        ("POST", "deep" + "/b" * 255, "the key has 257 levels; the limit is 256"),
        ("PUT", "x" * 20_000 + "/b" * 99, "the key has 100 levels; at its length the limit is 51"),
    ):
        refusal = ask(server, method, f"/v2/keys/{key}")
        assert (refusal.status, refusal.fields["cause"]) == (400, cause)
    assert ask(server, "GET", "/v2/keys/").index == before
    assert status(server, "DELETE", "deep?recursive=true") == 200


def test_existing_v2_keys_deeper_than_the_depth_limit_can_be_listed_and_deleted(
    server: Server,
) -> None:
    paths = ["/old" + "/a" * depth for depth in range(1200)]
    fields = json.dumps({"dir": True, "createdIndex": 1, "modifiedIndex": 1})
    with pykvd.Client(server.endpoint) as client:
        for start in range(0, len(paths), 100):
            puts = [put(f"/_etcd/v2/keys{path}", fields) for path in paths[start : start + 100]]
            client.txn().then(*puts).commit()
        listed = ask(server, "GET", "/v2/keys/old?recursive=true&quorum=true").text
        assert listed.count('"key"') == listed.count('"createdIndex"') == len(paths)
        assert listed.count("{") == listed.count("}")
        assert status(server, "DELETE", "old?recursive=true") == 200
        assert client.count("/_etcd/v2/keys/old", prefix=True) == 0


def test_non_utf8_bytes_in_v2_keys_and_values_stay_distinct_across_a_restart(
    server: Server,
) -> None:
    for name in ("k%ff", "k%fe", "k%ef%bf%bd"):
        assert status(server, "PUT", f"odd/{name}?value=%ff&ttl=300") == 201
    with pykvd.Client(server.endpoint) as client:
        client.put(b"/_etcd/v2/keys/odd/\xff", "not of the v2 API")
    server.stop()
    server.start()
    nodes = ask(server, "GET", "/v2/keys/odd").fields["node"]["nodes"]
    assert [(node["key"], node["value"]) for node in nodes] == [("/odd/k\ufffd", "\ufffd")] * 3
    found = [
        status(server, "PUT", f"odd/k%ff?value=new&prevValue={previous}")
        for previous in ("%fe", "%ef%bf%bd", "%3f", "%ff")
    ]
    assert found == [412, 412, 412, 200]
