"""The README's members and snapshots; `test_samples.py` runs its keys and its embedding."""

import os
import re
import shlex
import sys
from pathlib import Path

import pytest

import pykvd
from pykvd.embedded.__main__ import PORTS
from tests.harness.ports import free_port
from tests.integration.docs.running import run
from tests.integration.docs.samples import ROOT, samples

pytestmark = pytest.mark.quick


def lines(part: str) -> list[str]:
    (block,) = (each.text for each in samples(ROOT / "README.md") if part in each.text)
    return block.replace(":42380", f":{free_port()}").splitlines()


def paste(line: str, server: pykvd.BackgroundServer, directory: Path) -> None:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    settings = {"ETCDCTL_ENDPOINTS": server.endpoint, "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    done = run(["bash", "-c", line], directory, PATH=path, **settings)
    assert done.returncode == 0, done


def test_the_readmes_member_add_and_remove_commands_work_as_written(tmp_path: Path) -> None:
    add, remove = lines("member add")
    config = pykvd.Config(listen_peer_urls=f"http://127.0.0.1:{free_port()}")
    with pykvd.serve(config, data_dir=tmp_path / "data", port=0) as server, server.client() as db:
        paste(add, server, tmp_path)
        assert len(db.cluster.members()) == 2
        db.put("quorum", "kept, although the new member has not started")
        paste(remove, server, tmp_path)
        assert [each.name for each in db.cluster.members()] == ["default"]


def test_peer_port_in_the_readmes_member_add_example_is_not_used_by_the_make_cluster_target() -> (
    None
):
    (port,) = set(re.findall(r"pykvctl member .*:(\d+)", (ROOT / "README.md").read_text()))
    assert int(port) not in PORTS


def test_the_manuals_command_to_start_an_added_member_works_as_written(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    page = (ROOT / "docs/operating.md").read_text().replace("\\\n", "")
    block = re.search("(pykvctl member add .*)\n +pykvd (.*)", page)
    assert block[1] in (ROOT / "README.md").read_text()
    ports = {port: str(free_port()) for port in ("2380", "42379", "42380")}
    add, flags = (re.sub(r"\d{4,}", lambda port: ports[port[0]], each) for each in block.groups())
    url = f"http://localhost:{ports['2380']}"
    config = pykvd.Config(
        listen_peer_urls=url, initial_advertise_peer_urls=url, initial_cluster=f"default={url}"
    )
    with pykvd.serve(config, port=0) as server, server.client() as db:
        paste(add, server, tmp_path)
        with pykvd.serve(pykvd.Config.from_args(shlex.split(flags), {})):
            assert {each.name for each in db.cluster.members()} == {"default", "n4"}


def test_the_readmes_snapshot_save_and_restore_commands_work_as_written(tmp_path: Path) -> None:
    save, restore = lines("snapshot save")
    with pykvd.serve() as server, server.client() as db:
        db.put("greeting", "saved")
        paste(save, server, tmp_path)
        db.put("greeting", "later")
        paste(restore, server, tmp_path)
    (copy,) = re.findall(r"`--data-dir (\S+)`", (ROOT / "README.md").read_text())
    with pykvd.serve(data_dir=tmp_path / copy) as server, server.client() as db:
        assert db.get_text("greeting") == "saved"
