"""`open` and `serve_cluster` keep the data where their caller expects them."""

import asyncio
from dataclasses import replace

import pytest

import pykvd


def open_blocking(path):
    with pykvd.open(path) as db:
        found = db.get_text("k")
    db.wait_stopped()
    return found


def open_async(path):
    async def read():
        async with pykvd.open_async(path) as db:
            found = await db.get_text("k")
        await db.wait_stopped()
        return found

    return asyncio.run(read())


def serve(path):
    with pykvd.serve(pykvd.Config(data_dir=path), port=None) as server:
        return server.client().get_text("k")


@pytest.mark.parametrize("read", [open_blocking, open_async, serve])
def test_a_single_server_refuses_the_folder_of_a_cluster_and_leaves_it_unchanged(path, read):
    with pykvd.serve_cluster(1, data_dir=path) as cluster, cluster.client() as client:
        client.put("k", "v")
    with pytest.raises(ValueError, match="holds a cluster: open it with `serve_cluster`"):
        read(path)
    assert sorted(each.name for each in path.iterdir()) == ["n1", "ports.json"]


def test_serve_cluster_refuses_the_folder_of_a_single_store(path):
    with pykvd.serve(data_dir=path, port=None) as server:
        server.client().put("k", "v")
    with pytest.raises(ValueError, match="holds a single store: open it with `open` or `serve`"):
        pykvd.serve_cluster(1, data_dir=path)
    assert [each.name for each in path.iterdir()] == ["member"]


def test_a_folder_that_has_both_kinds_opens_as_either(path, tmp_path):
    with pykvd.serve_cluster(1, data_dir=path) as cluster, cluster.client() as client:
        client.put("k", "cluster")
    with pykvd.serve(data_dir=tmp_path / "other", port=None) as server:
        server.client().put("k", "single")
    (tmp_path / "other" / "member").rename(path / "member")
    assert serve(path) == "single"
    with pykvd.serve_cluster(1, data_dir=path) as cluster, cluster.client() as client:
        assert client.get_text("k") == "cluster"


@pytest.mark.parametrize(
    ("config", "starts"),
    [
        (pykvd.Config(data_dir="kept"), 2),
        (pykvd.Config(data_dir="default.etcd"), 2),
        (replace(pykvd.Config(), data_dir="kept"), 2),
        (pykvd.Config(name="other"), 1),
        (replace(pykvd.Config(), name="other"), 1),
    ],
)
def test_serve_cluster_keeps_its_data_if_its_config_names_a_directory(
    tmp_path, monkeypatch, config, starts
):
    monkeypatch.chdir(tmp_path)
    for _ in range(2):
        with pykvd.serve_cluster(1, config) as cluster, cluster.client() as client:
            counted = client.increment("starts")
    assert counted == starts
