"""`hosts restore` tells the revisions that a restored cluster skips from its clients' writes."""

import pykvd
from pykvctl.provisioning import health
from pykvctl.provisioning.authority import Authority
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.hosts import shared_settings
from pykvd.backup import BUMP_REVISION, Target, restore_snapshot
from pykvd.client.wire.proxy import Router


def test_a_restored_cluster_shows_where_it_skipped_from_until_its_first_write(
    tmp_path, monkeypatch
):
    with pykvd.serve() as server, server.client() as client:
        saved = client.put("k", "saved").revision
        client.maintenance.save_snapshot(tmp_path / "backup.db")
    restore_snapshot(tmp_path / "backup.db", Target(data_dir=tmp_path / "data"))
    folder = ClusterFolder(tmp_path / "folder", input, 1)
    folder.create(["a"], shared_settings(""), Authority.new())
    folder.refresh()
    members = health.Members(folder, Router("never"), "never")

    with pykvd.serve(data_dir=tmp_path / "data") as server, server.client() as client:
        monkeypatch.setattr(health, "url", lambda *_: f"http://{server.endpoint}")
        assert members.skipped_from("a", members.health().revision) == saved + BUMP_REVISION
        assert members.skipped_from("a", client.put("k", "new").revision) is None
