"""From a running server to another one, by the commands that a person types."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from pykvctl.tasks.guarded_writer import GuardedWriter
from tests.harness import PYKVD, old_queues, running
from tests.integration.backup.commands import Backups
from tests.integration.pykvctl.conftest import environment

FLAGS = ("--backup-lag=100ms",)


@pytest.fixture(scope="module")
def backups(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backups]:
    place = tmp_path_factory.mktemp("backups") / "archive"
    with running(PYKVD, (f"--backup-to={place}", *FLAGS)) as server:
        backups = Backups(server, place)
        backups.archived()
        yield backups


def test_backup_restore_to_an_earlier_revision_gives_a_cluster_with_the_old_values(
    backups: Backups, tmp_path: Path
) -> None:
    backups("put", "a", "old")
    revision = backups.archived()
    backups("put", "a", "new")
    backups.archived()
    (head, line) = backups("backup", "list", backups.place).splitlines()
    assert head == "FROM\tTO\tREVISIONS\tSIZE\tWHAT"
    assert line.split("\t")[2].startswith("1-")
    assert "every revision" in line
    assert "are intact, and revision" in backups("backup", "verify", backups.place)

    with running(PYKVD) as server:
        server.kill()
        shutil.rmtree(server.data)
        target = ("--data-dir", str(server.data), "--revision", str(revision))
        told = backups("backup", "restore", backups.place, *target).splitlines()
        assert told[0].startswith(f"Restored revision {revision}, written at 20")
        assert told[1].startswith(f"The new cluster begins at revision {revision + 10**9}")
        server.start()
        restored = Backups(server, tmp_path)
        assert restored("get", "a") == "a\nold\n"
        assert restored.revision() > revision + 10**9


def test_restoring_a_prefix_into_a_running_cluster_leaves_other_keys_alone(
    backups: Backups,
) -> None:
    for key, value in (("a", "0"), ("app/a", "1"), ("app/b", "2"), ("other", "3")):
        backups("put", key, value)
    revision = str(backups.archived())
    backups("put", "app/a", "changed")
    backups("del", "app/b")
    backups("put", "app/c", "new")
    backups("put", "other", "kept")
    lease = backups("lease", "grant", "1000").split()[1]
    backups("put", "app/here", "now", f"--lease={lease}")
    into = ("--into", backups.server.endpoint, "--prefix", "app/", "--revision", revision)
    command = ("backup", "restore", backups.place, *into)
    difference = '~\t"app/a"\t"changed"\t"1"\n+\t"app/b"\t"2"\n'
    assert backups(*command, "--dry-run") == difference
    assert backups("get", "app/a", "--print-value-only") == "changed\n"
    out, err, _ = backups.run(*command)
    assert out == f"{difference}2 keys were written, as they were at revision {revision}\n"
    assert "kept 1 newer key, which --prune deletes" in err
    assert backups("get", "app/c", "--print-value-only") == "new\n"
    assert backups(*command, "--prune").startswith('-\t"app/c"\t"new"\n1 keys were written')
    assert backups("get", "", "--from-key", "--keys-only").split() == [
        *("a", "app/a", "app/b", "app/here", "other")
    ]
    assert backups("get", "other", "--print-value-only") == "kept\n"
    assert backups(*command, "--dry-run") == ""


def test_prefix_restore_warns_that_a_restored_delayed_job_of_an_old_release_is_available_at_once(
    backups: Backups,
) -> None:
    with pykvd.client.Client(backups.server.endpoint) as client:
        queue = client.queue("jobs")
        client.put("jobs/data", "no job")
        job = old_queues.put_delayed(client, b"jobs", "tomorrow").decode()
        into = ("--into", backups.server.endpoint, f"--revision={backups.archived()}")
        queue.clear()
        for more in (["--dry-run"], []):
            _, err, _ = backups.run(
                "backup", "restore", backups.place, *into, "--prefix=jobs/", *more
            )
            assert f'lose their delays, and can run at once: 1, such as "{job}"' in err
        assert queue.counts().waiting == 1


def test_restoring_a_prefix_that_also_matches_sibling_keys_needs_the_any_prefix_flag(
    backups: Backups,
) -> None:
    for key in ("/web/a", "/web-prod/a"):
        backups("put", key, "old")
    revision = str(backups.archived())
    for key in ("/web/a", "/web-prod/a", "/web-prod/b"):
        backups("put", key, "new")
    into = ("--into", backups.server.endpoint, "--prefix=/web", "--prune", "--revision", revision)
    values = ("get", "/web", "--prefix", "--print-value-only")
    _, err, status = backups.run("backup", "restore", backups.place, *into)
    assert (status, '2 keys such as "/web-prod/a"' in err) == (1, True)
    assert backups(*values).split() == ["new", "new", "old"]
    backups("backup", "restore", backups.place, *into, "--any-prefix")
    assert backups(*values).split() == ["old", "old"]
    backups("del", "/web", "--prefix")


def test_a_restore_with_key_globs_brings_back_a_deleted_kubernetes_namespace(
    backups: Backups,
) -> None:
    shop = ["/r/namespaces/shop", "/r/pods/shop/a,b", "/r/x.io/things/shop/c"]
    for key in (*shop, "/r/pods/shop/edited", "/r/pods/shops/d", "/s/pods/shop/e"):
        backups("put", key, "old")
    revision = str(backups.archived())
    backups("del", "/", "--prefix")
    for key in ("/r/pods/shop/edited", "/r/pods/shop/added"):
        backups("put", key, "new")
    command = (
        *("backup", "restore", backups.place, "--into", backups.server.endpoint),
        *("--revision", revision, "--only-missing", "--keys-only"),
    )
    globs = ("--match", "/r/*/shop/*", "--match", "/r/namespaces/shop")
    listed = "".join(f'+\t"{key}"\n' for key in shop)
    assert backups(*command, *globs, "--dry-run") == listed
    prefixes = [f"--prefix={each}" for each in ("/r/x.io/", "/r/pods/shop/a,", "/r/n", "/r/na")]
    assert backups(*command, *prefixes, "--dry-run") == listed
    shown = json.loads(backups(*command, "--prefix=/s/", "--match=*e", "--dry-run", "-w", "json"))
    assert [list(each["after"]) for each in shown["changes"]] == [["key"]]
    assert backups(*command, *globs).startswith(f"{listed}3 keys were written")
    found = backups("get", "/", "--prefix").split()
    kept = dict.fromkeys(("/r/pods/shop/edited", "/r/pods/shop/added"), "new")
    assert dict(zip(found[::2], found[1::2], strict=True)) == dict.fromkeys(shop, "old") | kept
    backups("del", "/", "--prefix")


def test_prefix_restore_writes_large_values_and_skips_a_key_changed_during_the_restore(
    backups: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {"big/a": 500_000, "big/b": 1_200_000, "big/busy": 1, "big/c": 1, "big/d": 1}
    values["big/no room for a guard" + "." * 100] = 1536 * 1024 - 190
    with pykvd.Client(backups.server.endpoint) as client:
        for key, size in values.items():
            client.put(key, bytes(size))
        revision = backups.archived()
        client.delete("big/", prefix=True)

        def interfering(writer, batch, commit=GuardedWriter._commit):
            client.put("big/busy", "meanwhile")
            return commit(writer, batch)

        monkeypatch.setattr(GuardedWriter, "_commit", interfering)
        into = ("--into", backups.server.endpoint, "--prefix=big/", f"--revision={revision}")
        out, err, status = backups.run("backup", "restore", backups.place, *into, "--keys-only")
        read, *warnings = err.splitlines()
        assert read.startswith(f"Read revision {revision}, written at 20")
        assert warnings == ['Warning: "big/busy" has changed meanwhile and is left alone']
        assert status == 0
        assert out.endswith(
            f"5 keys were written, as they were at revision {revision}; 1 had changed meanwhile\n"
        )
        found = {each.key.decode(): len(each.value) for each in client.range("big/", prefix=True)}
        assert found == values | {"big/busy": len("meanwhile")}
        client.delete("big/", prefix=True)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("list", "backup list takes one argument"),
        ("list /nowhere/at/all", "there are no backups at /nowhere/at/all"),
        ("verify /nowhere/at/all", "there are no backups"),
        ("restore PLACE", "needs one of --at, --revision and --latest"),
        ("restore PLACE --latest --revision 3", "needs one of"),
        ("restore PLACE --revision 99999", "does not hold revision 99999; it has 20"),
        ("restore PLACE --at 2001-01-01", "does not hold 2001-01-01T00:00:00Z"),
        ("restore PLACE --at 2999-01-01", "is in the future"),
        ("restore PLACE --at tomorrow", 'bad time "tomorrow"'),
        ("restore PLACE --latest --timeline abc", "no timeline 'abc'; it has: "),
        ("restore PLACE --latest --prefix x", "--prefix and --dry-run need --into"),
        ("restore PLACE --latest --into x:1", "--into goes with --prefix"),
        ("restore PLACE --latest --into x:1 --prefix=", "a --prefix or --match is empty"),
        ("restore PLACE --revision 99999 --prefix=", "does not hold revision 99999"),
        ("restore PLACE --latest --key-file /nowhere", "read the key file /nowhere: no such file"),
        ("restore PLACE --latest --prune", "--prune needs --into"),
        ("restore PLACE --latest --into x:1 --prefix=a --prune --only-missing", "leave out"),
        ("prune PLACE --keep=6m", "write 180d for months, or 360s"),
        ("restore PLACE --latest --only-missing", "--only-missing and --keys-only need --into"),
        ("restore PLACE --latest --exact --bump-revision 5", "give no bump"),
        ("prune PLACE --keep=1d --timeline abc", "no timeline 'abc'"),
        ("prune PLACE", "needs --keep"),
        ("prune PLACE --keep=0", "keeps nothing"),
        ("list s3://me:secret@bucket", "credentials come from variables"),
    ],
)
def test_backup_commands_with_invalid_arguments_print_an_error_and_create_no_data_dir(
    backups: Backups, tmp_path: Path, words: str, error: str
) -> None:
    line = words.replace("PLACE", backups.place).split()
    extra = (
        ["--data-dir", str(tmp_path / "x")] if "PLACE --" in words and "into" not in words else []
    )
    _, err, status = backups.run("backup", *line, *(extra if line[0] == "restore" else []))
    assert status != 0
    last = err.splitlines()[-1]
    assert last.startswith("Error: ")
    assert error in last
    assert "secret" not in err
    assert not (tmp_path / "x").exists()


def test_backup_prune_dry_run_prints_the_count_and_size_of_objects_it_would_remove(
    backups: Backups,
) -> None:
    backups.archived()
    told = backups("backup", "prune", backups.place, "--keep=7d", "--dry-run")
    assert told == "0 objects (0 B) would be removed\n"


def test_restoring_to_a_time_in_another_backup_timeline_suggests_the_timeline_flag(
    tmp_path: Path,
) -> None:
    place = tmp_path / "archive"
    with running(PYKVD, (f"--backup-to={place}", *FLAGS)) as server:
        backups = Backups(server, place)
        backups("put", "a", "old")
        revision = backups.archived()
        at = datetime.now(UTC).isoformat()
        backups("put", "b", "later")
        backups.archived()
        backups("snapshot", "save", str(tmp_path / "s.db"))
        server.kill()
        shutil.rmtree(server.data)
        bump = ("--bump-revision=1000", "--mark-compacted")
        backups("snapshot", "restore", str(tmp_path / "s.db"), f"--data-dir={server.data}", *bump)
        server.start()
        backups("put", "a", "new")
        backups.archived()
        command = ("backup", "restore", backups.place, "--into", server.endpoint, "--prefix=a")
        for moment in (f"--at={at}", f"--revision={revision}"):
            _, said, status = backups.run(*command, moment)
            assert (status, "nearest" in said) == (1, False), said
            backups(*command, moment, *re.findall(r"--timeline \w+", said)[0].split())
            assert backups("get", "a") == "a\nold\n"
            backups("put", "a", "new")
        assert "--timeline" in backups.run(*command, "--at=2001-01-01")[1]


def test_a_restore_without_write_permission_advises_another_user_and_no_retry(
    tmp_path: Path,
) -> None:
    place, file = tmp_path / "archive", tmp_path / "keys.json"
    with running(PYKVD, (f"--backup-to={place}", *FLAGS)) as server:
        backups = Backups(server, place)
        backups("put", "a", "old")
        revision = backups.archived()
        file.write_text(backups("export", "a"))
        backups("del", "a")
        for line in (
            *("user add root:pw", "user grant-role root root", "user add reader:pw", "role add r"),
            *("role grant-permission r read a --prefix", "user grant-role reader r", "auth enable"),
        ):
            backups(*line.split())
        into = ("--into", server.endpoint, "--prefix=a", f"--revision={revision}")
        for command in (("import", str(file)), ("backup", "restore", backups.place, *into)):
            _, said, status = backups.run(*command, "--user=reader:pw")
            assert (status, "as a user who may read and write" in said) == (1, True), said
            backups(*command, "--user=root:pw")
            assert backups("del", "a", "--user=root:pw") == "1\n"


def test_the_python_backup_functions_accept_a_path_as_the_archive(
    backups: Backups, tmp_path: Path
) -> None:
    backups("put", "path", "v")
    backups.archived()
    place = Path(backups.place)
    assert pykvd.backup.list(place)
    assert not pykvd.backup.verify(place).problems
    assert [each.value for each in pykvd.backup.read(place, b"path")[1]] == [b"v"]
    assert pykvd.backup.prune(place, "1000h", dry_run=True) == []
    assert pykvd.backup.restore(place, pykvd.backup.Target(data_dir=tmp_path / "new")).revision


def test_python_backup_functions_accept_a_timedelta_as_a_relative_time(backups: Backups) -> None:
    backups("put", "age", "v")
    backups.archived()
    assert pykvd.backup.prune(backups.place, timedelta(weeks=6), dry_run=True) == []
    age = datetime.now(UTC) - datetime(2001, 2, 3, 12, tzinfo=UTC)
    with pytest.raises(pykvd.backup.ArchiveError, match="2001-02-03T"):
        pykvd.backup.read(backups.place, b"age", at=age)


def test_restoring_to_a_relative_time_outside_the_supported_years_is_refused(
    backups: Backups, tmp_path: Path
) -> None:
    backups.archived()
    target = f"--data-dir={tmp_path / 'new'}"
    _, said, status = backups.run("backup", "restore", backups.place, target, "--at=999999d")
    assert (status, "outside the years" in said) == (1, True), said
    with pytest.raises(pykvd.backup.ArchiveError, match="outside the years"):
        pykvd.backup.read(backups.place, b"age", at=timedelta.min)


def test_a_restore_goes_on_at_a_sigterm_that_its_script_ignores(backups):
    revision = backups.archived()
    with pykvd.Client(backups.server.endpoint) as client:
        # The first transaction's part of the diff is more than a pipe holds.
        client.put_many({f"shielded/{number:03}/{'k' * 2000}": "1" for number in range(200)})
        into = ["--into", backups.server.endpoint, "--prefix=shielded/", "--prune"]
        into.append(f"--revision={revision}")
        script = ["sh", "-c", 'trap "" TERM; exec "$0" -m pykvctl "$@"', sys.executable]
        words = [*script, "backup", "restore", backups.place, *into]
        with subprocess.Popen(
            words, env=environment(backups.server), stdout=subprocess.PIPE
        ) as job:
            job.stdout.peek(1)
            job.terminate()
            job.communicate(timeout=60)
        assert (job.returncode, client.count("shielded/", prefix=True)) == (0, 0)
