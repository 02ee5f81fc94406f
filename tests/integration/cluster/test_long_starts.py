"""A member that is busy with its start says with what, and how far it is."""

import logging
import re

import pytest

import pykvd
from pykvd.common.logs import progress
from tests.harness import free_port


@pytest.mark.parametrize("is_long", [True, False])
def test_startup_logs_store_loading_and_snapshot_transfer_progress_only_when_it_is_slow(
    tmp_path, monkeypatch, caplog, is_long
):
    monkeypatch.setattr(progress, "INTERVAL_S", 0 if is_long else 600)
    caplog.set_level(logging.INFO)
    urls = {name: f"http://127.0.0.1:{free_port()}" for name in ("n1", "n2")}

    def serve(name, **options):
        own = {"listen_peer_urls": urls[name], "initial_advertise_peer_urls": urls[name]}
        config = pykvd.Config(name=name, **own, **options)
        return pykvd.serve(config, data_dir=tmp_path / name, port=None)

    with serve("n1") as first:
        for number in range(3):
            first.client().put(f"k{number}", "v")
    with serve("n1") as first:
        first.client().cluster.add([urls["n2"]], learner=True)
        listed = ",".join(f"{name}={url}" for name, url in urls.items())
        with serve("n2", initial_cluster=listed, initial_cluster_state="existing"):
            pass
    assert ("reading the store: 3 of 3 records" in caplog.text) == is_long
    assert bool(re.search(r"receiving a snapshot: (\d+) of \1 bytes", caplog.text)) == is_long
