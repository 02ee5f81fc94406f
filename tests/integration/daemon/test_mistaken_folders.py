"""`open` and `serve_cluster` say so if the data are not where their caller expects them."""

import asyncio
import warnings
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


@pytest.mark.parametrize("read", [open_blocking, open_async])
def test_open_warns_once_before_it_makes_a_store_in_the_folder_of_a_cluster(path, read):
    with pykvd.serve_cluster(1, data_dir=path) as cluster, cluster.client() as client:
        client.put("k", "v")
    with pytest.warns(RuntimeWarning, match="holds a cluster, and `open`") as caught:
        assert read(path) is None
    assert [each.filename for each in caught] == [__file__]
    with warnings.catch_warnings(action="error"):
        assert read(path) is None
        with pykvd.serve_cluster(1, data_dir=path) as cluster, cluster.client() as client:
            assert client.get_text("k") == "v"


def test_serve_cluster_warns_before_it_makes_members_in_the_folder_of_a_single_store(path):
    with pykvd.open(path) as db:
        db.put("k", "v")
    db.wait_stopped()
    with warnings.catch_warnings(action="error"), pytest.raises(RuntimeWarning, match="`open`"):
        pykvd.serve_cluster(1, data_dir=path)
    assert sorted(each.name for each in path.iterdir()) == ["daemon", "member"]


def test_serve_cluster_warns_only_if_the_data_dir_of_its_config_would_be_lost(path):
    config = pykvd.Config(data_dir=path)
    with pytest.warns(RuntimeWarning, match="deleted at the end"):
        pykvd.serve_cluster(1, config).close()
    with warnings.catch_warnings(action="error"):
        pykvd.serve_cluster(1, config, data_dir=path).close()
        pykvd.serve_cluster(1, pykvd.Config(name="other")).close()
        pykvd.serve_cluster(1, replace(pykvd.Config(), name="other")).close()
