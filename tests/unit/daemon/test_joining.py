"""Only a store that never had a write is dropped for a cluster."""

import shutil
import socket
from contextlib import closing

import pytest

import pykvd
from pykvd.common.files.pinned_paths import Pins
from pykvd.daemon.joining import drop_unwritten

CALLS = {
    "read": lambda client: client.get("k"),
    "put": lambda client: client.put("k", "v"),
    "lease": lambda client: client.lease(60),
    "role": lambda client: client.auth.add_role("r"),
    "user": lambda client: client.auth.add_user("u", None),
    "quota": lambda client: client.quotas.set("p/", max_keys=1),
}


@pytest.mark.parametrize("name", CALLS)
def test_the_join_option_deletes_an_existing_standalone_store_only_if_it_was_never_written(
    tmp_path, name
):
    config = pykvd.Config(backend_batch_interval="1h", listen_peer_urls=())
    with pykvd.serve(config, data_dir=tmp_path / "stopped", port=None) as server:
        CALLS[name](server.client())
        shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")
    for path in tmp_path.iterdir():
        joins = pykvd.Config(data_dir=path, join="a,b", listen_peer_urls=(), listen_client_urls=())
        with closing(Pins()) as pins:
            drop_unwritten(joins, pins)
        assert [each.name for each in path.iterdir()] == ([] if name == "read" else ["member"])


@pytest.mark.parametrize("mistake", ["listen_client_urls", "backup_key_file", "peer_cert_file"])
def test_the_join_option_keeps_an_empty_standalone_store_if_the_new_config_cannot_start(
    tmp_path, mistake
):
    with pykvd.serve(pykvd.Config(listen_peer_urls=()), data_dir=tmp_path, port=None):
        pass
    missing = str(tmp_path / "missing")
    with socket.create_server(("127.0.0.1", 0)) as taken, closing(Pins()) as pins:
        options = {"listen_peer_urls": (), "listen_client_urls": ()} | {
            "listen_client_urls": {mistake: f"http://127.0.0.1:{taken.getsockname()[1]}"},
            "backup_key_file": {mistake: missing, "backup_to": missing},
            "peer_cert_file": {mistake: missing, "peer_key_file": missing},
        }[mistake]
        with pytest.raises(Exception, match=r"already in use|missing"):
            drop_unwritten(pykvd.Config(data_dir=tmp_path, join="a,b", **options), pins)
    assert [each.name for each in tmp_path.iterdir()] == ["member"]
