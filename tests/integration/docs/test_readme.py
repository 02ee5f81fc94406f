"""The README's members and snapshots; `test_samples.py` runs its keys and its embedding."""

import os
import re
import sys
from pathlib import Path

import pytest

import pykvd
from tests.harness.ports import free_port
from tests.integration.docs.samples import ROOT, samples
from tests.integration.docs.test_samples import run

pytestmark = pytest.mark.quick


def lines(part: str) -> list[str]:
    (block,) = (each.text for each in samples(ROOT / "README.md") if part in each.text)
    return block.replace(":22380", f":{free_port()}").splitlines()


def paste(line: str, server: pykvd.BackgroundServer, directory: Path) -> None:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    settings = {"ETCDCTL_ENDPOINTS": server.endpoint, "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    done = run(["bash", "-c", line], directory, PATH=path, **settings)
    assert done.returncode == 0, done


def test_a_member_is_added_and_removed(tmp_path: Path) -> None:
    add, remove = lines("member add")
    config = pykvd.Config(listen_peer_urls=f"http://127.0.0.1:{free_port()}")
    with pykvd.serve(config, data_dir=tmp_path / "data", port=0) as server, server.client() as db:
        paste(add, server, tmp_path)
        assert len(db.cluster.members()) == 2
        db.put("quorum", "kept, although the new member has not started")
        paste(remove, server, tmp_path)
        assert [each.name for each in db.cluster.members()] == ["default"]


def test_a_snapshot_is_saved_and_restored(tmp_path: Path) -> None:
    save, restore = lines("snapshot save")
    with pykvd.serve() as server, server.client() as db:
        db.put("greeting", "saved")
        paste(save, server, tmp_path)
        db.put("greeting", "later")
        paste(restore, server, tmp_path)
    (copy,) = re.findall(r"`pykvd --data-dir (\S+)`", (ROOT / "README.md").read_text())
    with pykvd.serve(data_dir=tmp_path / copy) as server, server.client() as db:
        assert db.get_text("greeting") == "saved"
