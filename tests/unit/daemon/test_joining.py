"""Only a store that never had a write is dropped for a cluster."""

import shutil
from contextlib import closing

import pytest

import pykvd
from pykvd.common.held import Holder
from pykvd.daemon.joining import drop_unwritten

CALLS = {
    "read": lambda client: client.get("k"),
    "put": lambda client: client.put("k", "v"),
    "lease": lambda client: client.lease(60),
    "role": lambda client: client.auth.add_role("r"),
}


@pytest.mark.parametrize("name", CALLS)
def test_any_write_keeps_it_even_if_only_the_log_has_that(tmp_path, name):
    config = pykvd.Config(backend_batch_interval="1h", listen_peer_urls=())
    with pykvd.serve(config, data_dir=tmp_path / "stopped", port=None) as server:
        CALLS[name](server.client())
        shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")
    for path in tmp_path.iterdir():
        joins = pykvd.Config(data_dir=path, join="a,b", listen_peer_urls=(), listen_client_urls=())
        with closing(Holder()) as holder:
            drop_unwritten(joins, holder)
        assert [each.name for each in path.iterdir()] == ([] if name == "read" else ["member"])
