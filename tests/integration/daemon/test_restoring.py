"""Fencing tokens do not repeat after a restore, or the restore says that they may."""

import re
import shutil
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from tests.harness import wait_until
from tests.integration.daemon.disks import has_backup
from tests.integration.daemon.processes import pykvctl
from tests.integration.pykvctl.runner import run_cli

MANUAL = Path(__file__).parents[3] / "docs" / "embedding.md"


def token(path):
    with pykvd.open(path) as db, db.lock("job") as lock:
        return lock.revision


def test_the_manuals_restore_commands_keep_fencing_tokens_rising(path, monkeypatch):
    monkeypatch.chdir(path.parent)
    section = MANUAL.read_text().partition("### Backup and restore")[2]
    save, restore = (each.split() for each in re.findall("(?m)^    pykvctl (.*)", section)[:2])
    token(path)
    assert pykvctl(*save).returncode == 0
    before = token(path)
    done = pykvctl(*restore)
    assert (done.returncode, "Warning" in done.stdout) == (0, False), done.stdout
    assert before < (before := token(path))
    assert "Warning" not in pykvctl(*restore).stdout
    assert before < (before := token(path))

    warning = pykvctl(*restore, "--bump-revision=0").stdout
    amount = re.search(r"Warning: .* --bump-revision (\d+)", warning)[1]
    assert "Warning" not in pykvctl(*restore, "--bump-revision", amount).stdout
    assert token(path) > before


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    """Backups of revision 2, and a member at 5 whose last two writes are only in its log."""
    home = tmp_path_factory.mktemp("crashed")
    config = pykvd.Config(backup_to=str(home / "archive"), backend_batch_interval=3600.0)
    with pykvd.serve(config, data_dir=home / "live", port=0) as server, server.client() as client:
        wait_until(lambda: has_backup(config.backup_to), "the first backup")
        for name in ("2.db", "3.db"):
            client.put("k", "v")
            (home / name).write_bytes(b"".join(client.maintenance.snapshot()))
        client.put("k", "v")
        assert client.delete("k").revision == 5
        shutil.copytree(home / "live", home / "old")
        (home / "5.db").write_bytes(b"".join(client.maintenance.snapshot()))
    return home


def restored(crashed, path, command, damaged="nothing"):
    """The warnings of a restore that replaces the crashed member."""
    shutil.copytree(crashed / "old", path)
    for file in path.rglob(damaged):
        file.write_bytes(b"x" * file.stat().st_size)
    words = [*command.replace("IN", str(crashed)).split(), f"--data-dir={path}", "--replace"]
    _, err, status = run_cli(words, {})
    assert status == 0, err
    return "".join(re.findall("Warning: (.*)", err.decode()))


@pytest.mark.parametrize(
    ("command", "warning"),
    [
        ("snapshot restore IN/2.db", "^$"),
        ("snapshot restore IN/2.db --bump-revision=0", "up to 5, .* at 2: .*revision 1000000000$"),
        ("snapshot restore IN/3.db --bump-revision=0", "up to 5, .* at 3"),
        ("snapshot restore IN/5.db --bump-revision=0", "^$"),
        ("snapshot restore IN/2.db --bump-revision=2 --mark-compacted", "^$"),
        ("backup restore IN/archive --revision=2 --exact", "up to 5, .* at 2: .*0, not --exact$"),
        ("backup restore IN/archive --revision=2 --bump-revision=1", "^$"),
        ("backup restore IN/archive --revision=2", "^$"),
    ],
)
def test_a_restore_to_a_lower_revision_than_the_replaced_store_warns(
    crashed, path, command, warning
):
    assert re.search(warning, restored(crashed, path, command))


@pytest.mark.parametrize(
    ("damaged", "warning"), [("data.mdb", "cannot be read"), ("*.wal", "up to 3,")]
)
def test_a_restore_over_a_damaged_store_completes_with_a_warning(crashed, path, damaged, warning):
    assert warning in restored(crashed, path, "snapshot restore IN/2.db --bump-revision=0", damaged)


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("--bump-revision=0", "^the replaced log cannot be read"),
        ("--bump-revision=100 --mark-compacted", "^$"),
    ],
)
def test_a_restore_to_the_stores_revision_warns_if_an_unreadable_log_may_hold_later_ones(
    crashed, path, flags, warning
):
    assert re.search(warning, restored(crashed, path, f"snapshot restore IN/3.db {flags}", "*.wal"))


def test_python_restore_to_an_exact_older_revision_warns_that_fencing_tokens_may_repeat(
    crashed, path
):
    target = pykvd.backup.Target(data_dir=shutil.copytree(crashed / "old", path), replaces=True)
    done = pykvd.backup.restore(str(crashed / "archive"), target, revision=2, exact=True)
    assert "fencing tokens may repeat" in done.warnings[0]
    assert done.warnings[0].endswith("with bump_revision=1000000000, not exact=True")
