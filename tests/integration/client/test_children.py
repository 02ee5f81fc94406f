"""`children` and `pykvctl ls` list one level, and skip what lies deeper."""

import pytest

from pykvd.client.services import listing
from pykvd.client.services.listing import Listing
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


def ls(server, *words):
    out, err, status = run_cli(["--endpoints", server.endpoint, "ls", *words], {})
    assert (err, status) == (b"", 0)
    return out.splitlines()


def test_children_are_the_keys_and_the_prefixes_of_one_level(client, name):
    view = client.namespace(name)
    keys = ["app", "app-prod/x", "app/", "app/a", "app/a!", "app/a/1", "app/a/2/3", "app/a0"]
    view.put_many(dict.fromkeys([*keys, "app/b/", b"app/\xff/\xff", "/rooted/x"], ""))
    level = [b"app/a", b"app/a!", b"app/a/", b"app/a0", b"app/b/", b"app/\xff/"]
    assert view.children("app/") == view.children(b"app") == level
    assert client.children(f"{name}app") == [name.encode() + each for each in level]
    assert view.children() == [b"/rooted/", b"app", b"app-prod/", b"app/"]
    assert view.children("/") == [b"/rooted/"]
    assert view.children("app/a0") == view.children("app/b/") == view.children("absent") == []
    with pytest.raises(TypeError, match="prefix: expected str or bytes"):
        view.children(None)


def pages_read(monkeypatch):
    """A list that gets the length of each page of a listing."""
    lengths = []
    add = Listing.add

    def noting_add(self, keys, count):
        lengths.append(len(keys))
        add(self, keys, count)

    monkeypatch.setattr(Listing, "add", noting_add)
    return lengths


def test_a_listing_reads_short_pages_only_among_large_children(client, name, monkeypatch):
    monkeypatch.setattr(listing, "PAGE", 64)
    sizes = dict.fromkeys("abc", 64) | dict.fromkeys("defghijk", 20)
    client.put_many({f"{name}{each}/{n}": "" for each, size in sizes.items() for n in range(size)})
    pages = pages_read(monkeypatch)
    assert client.children(name) == [f"{name}{each}/".encode() for each in sizes]
    assert pages == [64, 16, 16, 16, 16, 64, 40]


def test_a_listing_skips_the_keys_below_each_child(client, server, name, monkeypatch):
    monkeypatch.setattr(listing, "PAGE", 64)
    view = client.namespace(name)
    deep = [f"{child}/{number}" for child in "az" for number in range(1000)]
    flat = [f"a0{number:03}" for number in range(200)]
    view.put_many(dict.fromkeys([*deep[:1000], *flat], ""))
    view.put_many(dict.fromkeys((f"deep/{key}" for key in deep), ""))
    assert view.children() == [b"a/", *map(str.encode, flat), b"deep/"]

    pages = pages_read(monkeypatch)
    assert view.children("deep") == [b"deep/a/", b"deep/z/"]
    assert ls(server, "-p", f"{name}deep") == [f"{name}deep/{each}/".encode() for each in "az"]
    assert sum(pages) < len(deep) / 5


def test_many_small_children_share_a_request(client, name, monkeypatch):
    client.put_many({f"{name}{child}/{number}": "" for child in range(9) for number in range(100)})
    pages = pages_read(monkeypatch)
    assert (len(client.children(name)), len(pages)) == (9, 1)


def test_all_pages_of_a_listing_are_of_one_revision(client, server, name, monkeypatch):
    monkeypatch.setattr(listing, "PAGE", 64)
    client.put_many({f"{name}a/{number}": "" for number in range(100)})
    add = Listing.add

    def write_between_pages(self, keys, count):
        add(self, keys, count)
        run_cli(["--endpoints", server.endpoint, "put", f"{name}late", "1"], {})

    monkeypatch.setattr(Listing, "add", write_between_pages)
    assert client.children(name) == [f"{name}a/".encode()]
    client.delete(f"{name}late")
    assert ls(server, name) == [f"{name}a".encode()]


def test_ls_escapes_control_characters_only_on_a_terminal(client, server):
    key = "odd/é\x1b[2J\x9b".encode() + b"\xff"
    client.put(key, "")
    assert ls(server, "odd") == [key]
    for flags in ([], ["-r"]):
        shown = on_pty(["--endpoints", server.endpoint, "ls", "odd", *flags], {})
        assert shown.decode() == "odd/é\\x1b[2J\\u009b\\xff\r\n"
