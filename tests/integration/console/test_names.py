"""`/v3/tree/names`, from which the console draws its tree."""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any

import pytest

import pykvd
from pykvd import Client
from tests.integration.http.serving import call

if TYPE_CHECKING:
    from collections.abc import Iterator

KEYS = [
    b"/a/1",
    b"/a/2/x",
    b"/a/2/y",
    b"/a/2",
    b"/b/",
    b"/b//c",
    b"top",
    b"\xff\xffz/1",
    b"x::y::z",
]


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with pykvd.serve() as server, Client(server.endpoint) as client:
        for key in KEYS:
            client.put(key, b"")
        yield server.endpoint


def names(endpoint: str, prefix: bytes, separator: bytes = b"/", **rest: Any) -> dict[str, Any]:
    asked = {"prefix": b64encode(prefix).decode(), "separator": b64encode(separator).decode()}
    found: dict[str, Any] = call(endpoint, "/v3/tree/names", asked | rest).json
    return found


def paths(found: dict[str, Any]) -> list[tuple[bytes, int]]:
    """Each name, with the number of keys of a folder."""
    return [(b64decode(each["path"]), int(each.get("keys", 0))) for each in found["names"]]


@pytest.mark.parametrize(
    ("prefix", "separator", "expected"),
    [
        (b"", b"/", [(b"/a/", 4), (b"/b/", 0), (b"/b/", 2), (b"top", 0), (b"x::y::z", 0)]),
        (b"/a/", b"/", [(b"/a/1", 0), (b"/a/2", 0), (b"/a/2/", 2)]),
        (b"/b/", b"/", [(b"/b//c", 0)]),
        (b"x", b"::", [(b"x::y::", 1)]),
        (b"/a", b"", [(key, 0) for key in sorted(KEYS) if key.startswith(b"/a")]),
    ],
)
def test_the_key_listing_api_returns_the_keys_and_folders_directly_below_a_prefix(
    endpoint: str, prefix: bytes, separator: bytes, expected: list[tuple[bytes, int]]
) -> None:
    found = paths(names(endpoint, prefix, separator))
    assert found[: len(expected)] == expected
    assert found[len(expected) :] == ([(b"\xff\xffz/", 1)] if not prefix else [])


def test_the_key_listing_api_pages_its_results_without_gaps_or_duplicates(endpoint: str) -> None:
    found, rest = [], {}
    while True:
        page = names(endpoint, b"", limit=2, **rest)
        found += paths(page)
        if "next" not in page:
            break
        rest = {"start": page["next"]}
    assert found == paths(names(endpoint, b""))


def test_the_key_listing_api_gives_each_keys_mod_revision_and_whether_it_has_a_lease(
    endpoint: str,
) -> None:
    with Client(endpoint) as client, client.lease(60) as lease:
        revision = client.put("/leased", "", lease=lease).revision
        (found,) = names(endpoint, b"/lease")["names"]
        assert (found["mod_revision"], found["leased"]) == (str(revision), True)


def test_the_key_listing_api_returns_the_keys_of_a_past_revision(endpoint: str) -> None:
    with Client(endpoint) as client:
        revision = client.put("/then/a/1", "").revision + 3
        client.put("/then/a/2", "")
        client.put("/then/b", "")
        written = client.put("/then/gone/1", "").revision
        assert written == revision
        client.delete("/then/gone/1")
        client.delete("/then/b")
        for name in ("/then/a/0", "/then/b", "/then/new/1"):
            client.put(name, "")
    found = names(endpoint, b"/then/", revision=revision)
    assert paths(found) == [(b"/then/a/", 0), (b"/then/b", 0), (b"/then/gone/", 0)]
    assert found["names"][1]["mod_revision"] == str(revision - 1)
    late = names(endpoint, b"", revision=revision + 1000)
    assert late["message"] == "etcdserver: mvcc: required revision is a future revision"


def test_a_key_listing_at_a_past_revision_omits_thousands_of_keys_created_later(
    endpoint: str,
) -> None:
    many = {f"/queue/{number}": "" for number in range(6000)}
    with Client(endpoint) as client:
        before = client.put("/queue/z", "").revision
        client.put_many(many)
        after = client.delete("/queue/", "/queue/z").revision
        client.delete("/queue/z")
    assert paths(names(endpoint, b"/queue/", revision=after)) == [(b"/queue/z", 0)]
    start = names(endpoint, b"/queue/", revision=before)["next"]
    assert paths(names(endpoint, b"/queue/", revision=before, start=start)) == [(b"/queue/z", 0)]
