"""What the table in `pykvd/common/files/layout.py` says of a restore and a forced start.

The harness looks for unlisted files whenever a server's process ends, in all tests.
"""

import re

import pytest

import pykvd
import pykvd.backup
from pykvd.common.files import layout
from tests.harness import stray
from tests.harness.member_files import LISTED, unlisted
from tests.harness.server import PYKVD, running

#: By file in the data directory: what a restore and a forced start do to it.
EFFECTS = {
    name: (restore, forced)
    for name, restore, forced in re.findall(
        r"(?m)^    ((?:member/|force-)\S+) .* (sets aside|keeps) +(\w+)", layout.__doc__
    )
}


def plant_small_files(data_dir):
    """Create each small file that is missing. An empty one is valid or is ignored."""
    for name in EFFECTS:
        (data_dir / name).touch()


def small_files(data_dir):
    return {name for name in EFFECTS if (data_dir / name).exists()}


def test_the_table_has_a_row_for_every_name_of_the_module():
    names = {value for key, value in vars(layout).items() if key.isupper()}
    parts = {layout.FOUNDING, layout.ASIDE, layout.SCRATCH_SUFFIX}
    rows = {each.rpartition("/")[2] for each in LISTED}
    assert rows - {f"*{layout.SCRATCH_SUFFIX}"} == names - parts


@pytest.mark.parametrize("name", ["thirteenth", "member/thirteenth"])
def test_the_harness_reports_an_unlisted_file_that_appears_while_a_server_runs(name):
    with running(PYKVD) as server:
        (server.data / name).touch()
    (complaint,) = stray.found
    stray.found.clear()
    assert name in complaint


def test_a_forced_start_deletes_only_the_files_that_the_table_names():
    with running(PYKVD) as server:
        server.stop()
        plant_small_files(server.data)
        server.flags = ("--force-new-cluster",)
        server.start()
        with pykvd.Client(server.endpoint) as client:
            client.put("k", "v")
        assert server.stop() == 0
        kept = {name for name, (_, forced) in EFFECTS.items() if forced != "deletes"}
        assert small_files(server.data) == kept


def test_a_restore_sets_aside_the_files_that_the_table_names_and_leaves_no_unlisted_one(tmp_path):
    data_dir = tmp_path / "data"
    archive = tmp_path / "archive"
    config = pykvd.Config(backup_to=str(archive))
    with pykvd.serve(config, data_dir=data_dir, port=None) as server, server.client() as client:
        client.put("k", "v")
    plant_small_files(data_dir)

    pykvd.backup.restore(str(archive), pykvd.backup.Target(data_dir=data_dir, replaces=True))

    kept = {name for name, (restore, _) in EFFECTS.items() if restore == "keeps"}
    assert small_files(data_dir) == kept
    (aside,) = data_dir.glob(layout.MEMBERS_ASIDE)
    assert {f"member/{each.name}" for each in aside.iterdir()} >= EFFECTS.keys() - kept
    assert unlisted(data_dir) == set()
