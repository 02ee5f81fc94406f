"""make-mirror never passes for whole when it is not, and deletes no key on a guess."""

import io
import json
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from pykvctl.connection import paging
from pykvctl.dispatch import run
from pykvctl.errors import CommandError
from pykvctl.tasks import mirror as mirror_task
from pykvctl.tasks import mirror_leftovers
from pykvctl.terminal.streams import Streams
from pykvd.client import Client, put
from pykvd.client.services.paging import FIRST_PAGE
from tests.harness import PYKVD, Forked, free_port, kind_from_environment, running, wait_until
from tests.harness.releases import released
from tests.integration.pykvctl.conftest import GOLDEN_IDS, environment
from tests.integration.pykvctl.runner import run_cli

KIND = kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD)
BOOKMARK, ORIGIN = "/mirror", "/mirror.origin"
APP = ["--prefix=/app/", f"--bookmark={BOOKMARK}"]
COMPACTED = "Error: etcdserver: mvcc: required revision has been compacted"
PRUNE = [*APP, "--prune"]


class Side:
    """A source or a destination."""

    def __init__(self, server):
        self.server = server
        self.endpoint = server.endpoint
        self.client = Client(server.endpoint)

    def pairs(self, prefix=""):
        found = self.client.range(prefix, prefix=True).kvs
        return {each.key.decode(): each.value.decode() for each in found}

    def put(self, *keys, value="v"):
        """One revision for each hundred keys."""
        for first in range(0, len(keys), 100):
            self.client.txn().then(*(put(key, value) for key in keys[first : first + 100])).commit()

    @property
    def revision(self):
        return self.client.range("\0").revision

    def compact(self):
        self.put("/other")
        self.put("/other")
        self.client.compact(self.revision)

    def ctl(self, line):
        _, error, status = run_cli(line.split(), environment(self.server))
        assert status == 0, error


@contextmanager
def side(flags=()):
    with running(KIND, flags) as server:
        started = Side(server)
        with started.client:
            yield started


@pytest.fixture(scope="module")
def sides():
    with side() as source, side() as destination:
        yield source, destination


@pytest.fixture
def source(sides):
    sides[0].client.delete("", prefix=True)
    return sides[0]


@pytest.fixture
def destination(sides):
    sides[1].client.delete("", prefix=True)
    return sides[1]


def mirror_until(condition, source, endpoint, words):
    """Run a mirror until a condition holds; returns its warnings."""
    words = ["make-mirror", *words, endpoint]
    process = Forked("pykvctl", words, stderr=subprocess.PIPE, env=environment(source.server))
    try:
        wait_until(lambda: process.poll() is not None or condition(), "the mirror's work")
    finally:
        process.send_signal(signal.SIGINT)
        error = process.communicate()[1].decode()
    assert process.returncode == -signal.SIGINT, error
    return [line for line in error.splitlines() if line.startswith("Warning: ")]


def catch_up(source, destination, words=APP, prefix="/app/"):
    """Run a mirror until its bookmark has passed a last change; returns its warnings."""
    source.put(f"{prefix}last", value=str(source.revision))
    position = f"{source.revision + 1} 0"

    def is_level():
        return destination.pairs().get(BOOKMARK) == position

    return mirror_until(is_level, source, destination.endpoint, words)


def failure(source, endpoint, words=APP):
    """The lines with which a mirror fails, without those of its log."""
    _, error, status = run_cli(["make-mirror", *words, endpoint], environment(source.server))
    assert status == 1
    return [line for line in error.decode().splitlines() if not line.startswith("{")]


def stop_in_the_first_copy(source, destination, words=APP):
    """Only /app/a and /app/b arrive, because the next value is too large."""
    source.put("/app/a", "/app/b", "/app/d")
    source.put("/app/c", value="x" * 3000)
    small = [*words, "--max-txn-ops=2", "--max-request-bytes=2000"]
    assert "larger than max" in failure(source, destination.endpoint, small)[0]
    assert {"/app/a", "/app/b"} <= destination.pairs().keys()
    assert not {"/app/d", BOOKMARK} & destination.pairs().keys()


def leftovers(count, first):
    """The warning of keys that the source lacks."""
    return (
        f"Warning: keys that the source lacks stay in the destination ({count}, such as "
        f'"{first}"); unless they are the last copy of lost data, or another program\'s, run the '
        "command once with --prune to delete them"
    )


# Another mirror's bookmark


@pytest.mark.parametrize(
    ("words", "prefix", "copy"),
    [(["--prefix=/cfg/"], "/cfg/", "/cfg/1"), (["--dest-prefix=/new/"], "/app/", "/new/1")],
)
def test_a_mirror_resumed_with_a_different_prefix_warns_and_copies_all_keys_anew(
    source, destination, words, prefix, copy
):
    source.put("/app/1", "/cfg/1")
    assert catch_up(source, destination) == []
    (warning,) = catch_up(source, destination, [*APP, *words], prefix)
    assert 'is of a mirror from "/app/" to "/app/"; copying all keys anew' in warning
    assert {"/app/1", copy} <= destination.pairs().keys()
    assert catch_up(source, destination, [*APP, *words], prefix) == []


def test_resuming_a_mirror_with_a_mistyped_empty_prefix_fails_and_changes_nothing(
    source, destination
):
    source.put("/app/1")
    catch_up(source, destination)
    before = destination.pairs()
    lines = failure(source, destination.endpoint, [*APP, "--prefix=/typo/"])
    assert 'the source has no key below "/typo/"' in lines[0]
    assert destination.pairs() == before


def test_make_mirror_finding_a_bookmark_of_another_source_recopies_and_deletes_no_keys(
    source, destination
):
    source.put("/app/first")
    source.put("/app/first")  # puts the bookmark ahead of the other source
    catch_up(source, destination)
    with side() as other:
        other.put("/app/second")
        mismatch, kept = catch_up(other, destination)
        assert "is of another source" in mismatch
        destination.client.delete(BOOKMARK)
        assert catch_up(other, destination) == [leftovers(1, "/app/first")]
    assert kept.startswith("Warning: keys that the source lacks stay")
    assert destination.pairs("/app/").keys() == {"/app/first", "/app/second", "/app/last"}


def test_make_mirror_keeps_destination_keys_if_the_source_was_wiped_but_kept_its_cluster_id(
    destination,
):
    with side(GOLDEN_IDS) as source:
        for number in range(3):
            source.put(f"/app/{number}")
        catch_up(source, destination)
    copy = destination.pairs("/app/")
    with side(GOLDEN_IDS) as empty:

        def is_level():
            return destination.pairs().get(BOOKMARK) == "2 0"

        mismatch, kept = mirror_until(is_level, empty, destination.endpoint, APP)
    assert "is at revision 5, but the source only at 1" in mismatch
    assert kept == leftovers(4, "/app/0")
    assert destination.pairs("/app/") == copy


@pytest.mark.parametrize("is_followed", [False, True], ids=["copied", "followed"])
def test_recopying_from_a_source_that_lost_its_data_deletes_no_destination_keys(
    destination, is_followed
):
    with side(GOLDEN_IDS) as source:
        if is_followed:
            catch_up(source, destination)
        for number in range(5):
            source.put(f"/app/{number}")
        catch_up(source, destination)
    copied = destination.pairs("/app/").keys()
    destination.client.delete(BOOKMARK)
    with side(GOLDEN_IDS) as restarted:
        restarted.put("/app/new")
        (warning,) = catch_up(restarted, destination)
    assert warning == leftovers(5, "/app/0")
    assert destination.pairs("/app/").keys() == {*copied, "/app/new"}


@pytest.mark.parametrize("words", [APP, PRUNE], ids=["plain", "pruning"])
def test_following_the_hint_after_the_source_lost_its_data_keeps_the_last_copy(destination, words):
    with side(GOLDEN_IDS) as source:
        source.put("/app/precious")
        catch_up(source, destination)
    with side(GOLDEN_IDS) as restarted:
        for _ in range(5):
            restarted.put("/app/new")
        restarted.compact()
        hint = failure(restarted, destination.endpoint, words)[-1]
        assert f'delete the key "{BOOKMARK}"' in hint
        assert ("if the source has lost data, leave out --prune" in hint) == (words == PRUNE)
        destination.client.delete(BOOKMARK)
        assert catch_up(restarted, destination) == [leftovers(1, "/app/precious")]
    assert destination.pairs("/app/").keys() == {"/app/precious", "/app/new", "/app/last"}


@contextmanager
def moved(source, folder):
    """A cluster with another ID, restored from a snapshot of the source."""
    source.ctl(f"snapshot save {folder}/moved.db")
    with running(PYKVD) as server:
        server.kill()
        shutil.rmtree(server.data)
        source.ctl(
            f"snapshot restore {folder}/moved.db --data-dir={server.data} "
            "--initial-cluster-token=moved"
        )
        server.start()
        new = Side(server)
        with new.client:
            yield new


@pytest.mark.parametrize("earlier", ["finished", "interrupted", "from a revision"])
def test_a_mirror_whose_source_has_moved_repeats_the_deletions_since_its_bookmark(
    source, destination, tmp_path, earlier
):
    words = [*APP, f"--rev={source.revision + 1}"] if earlier == "from a revision" else APP
    if earlier == "interrupted":
        stop_in_the_first_copy(source, destination)
    else:
        source.put("/app/a", "/app/b", "/app/c")
        catch_up(source, destination, words)
    reached = source.revision
    source.client.delete("/app/a")
    with moved(source, tmp_path) as new:
        new.client.delete("/app/b")
        new.client.compact(reached)
        (warning,) = catch_up(new, destination, words)
        assert f"deleting those that the source has deleted since revision {reached}" in warning
        assert destination.pairs("/app/") == new.pairs("/app/")
        assert catch_up(new, destination, words) == []


def test_a_mirror_that_is_pointed_at_another_source_writes_none_of_its_old_values(destination):
    with side() as first, side() as second:
        first.put("/app/release", "/app/only-first", "/app/short-lived", value="30")
        catch_up(first, destination)
        second.put("/app/dropped")
        for release in range(1, 31):
            second.put("/app/release", value=str(release))
        second.put("/app/short-lived")
        second.client.delete("/app/short-lived")
        second.client.delete("/app/dropped")
        destination.put("/app/dropped")
        before = destination.revision
        _, kept = catch_up(second, destination)
    changes = destination.client.history("/app/release")
    assert [each.after.value for each in changes if each.revision > before] == [b"30"]
    assert kept == leftovers(2, "/app/only-first")
    left = {"/app/release", "/app/only-first", "/app/short-lived", "/app/last"}
    assert destination.pairs("/app/").keys() == left


@pytest.mark.parametrize("goes_back", [False, True])
def test_a_mirror_that_fails_amid_the_deletions_of_a_moved_source_recovers_with_either_source(
    source, destination, tmp_path, monkeypatch, goes_back
):
    def fail_after_one(ops, _):
        yield [next(iter(ops))]
        raise CommandError("the destination has gone")

    source.put("/app/a", "/app/b", "/app/c")
    catch_up(source, destination)
    with moved(source, tmp_path) as new:
        new.client.delete("/app/a", "/app/c")
        with monkeypatch.context() as patch:
            patch.setattr(mirror_task, "_batches", fail_after_one)
            failure(new, destination.endpoint)
        assert destination.pairs().keys() == {"/app/b", "/app/c", "/app/last", ORIGIN}
        chosen = source if goes_back else new
        catch_up(chosen, destination)
        assert destination.pairs("/app/") == chosen.pairs("/app/")


def test_a_mirror_whose_source_has_moved_and_compacted_counts_the_keys_that_it_keeps(
    source, destination, tmp_path
):
    source.put("/app/a")
    catch_up(source, destination)
    with moved(source, tmp_path) as new:
        new.client.delete("/app/a")
        new.compact()
        mismatch, kept = catch_up(new, destination)
    assert mismatch.endswith("copying all keys anew")
    assert kept == leftovers(1, "/app/a")
    assert "/app/a" in destination.pairs()


@pytest.mark.parametrize("version", ["0.11.1", "0.12.0"])
def test_a_release_and_todays_mirror_continue_at_each_others_bookmarks(
    source, destination, tmp_path, version
):
    released(version, tmp_path)

    def catch_up_with_release():
        source.put("/app/last", value=version)
        position = f"{source.revision + 1} 0"
        words = [sys.executable, "-m", "pykvctl", "make-mirror", *APP, destination.endpoint]
        with subprocess.Popen(words, cwd=tmp_path, env=environment(source.server)) as old:
            try:
                wait_until(lambda: destination.pairs().get(BOOKMARK) == position, "the release")
            finally:
                old.kill()

    source.put("/app/1", "/app/2", "/app/3", "/app/4")
    catch_up_with_release()
    assert (ORIGIN in destination.pairs()) == (version != "0.11.1")
    source.client.delete("/app/2")
    assert catch_up(source, destination) == []
    assert destination.pairs("/app/") == source.pairs("/app/")
    destination.client.delete(BOOKMARK)
    assert catch_up(source, destination) == []
    source.client.delete("/app/3")
    catch_up_with_release()
    assert destination.pairs("/app/") == source.pairs("/app/")


def test_make_mirror_resumes_from_its_bookmark_with_metadata_in_the_older_format_1(
    source, destination
):
    source.put("/app/1", "/app/2")
    cluster_id = source.client.maintenance.status().cluster_id
    origin = (
        f'{{"format": 1, "cluster_id": "{cluster_id:x}", "prefix": "/app/", '
        '"dest_prefix": "/app/", "dest_revision": 1, "copy_revision": 0}'
    )
    destination.put(ORIGIN, value=origin)
    destination.put(BOOKMARK, value=f"{source.revision + 1} 0")
    destination.put("/app/2")
    assert catch_up(source, destination) == []
    assert destination.pairs("/app/").keys() == {"/app/2", "/app/last"}


@pytest.mark.parametrize("is_its_own", [True, False])
def test_make_mirror_resumes_from_a_release_0_11_bookmark_and_warns_of_missing_older_keys(
    source, destination, is_its_own
):
    source.put("/app/1", "/app/2")
    destination.put(BOOKMARK, value=f"{source.revision + 1} 0")
    destination.put("/app/2" if is_its_own else "/cfg/2")
    warnings = catch_up(source, destination)
    assert ["lacks keys that are older" in each for each in warnings] == (
        [] if is_its_own else [True]
    )
    assert not {"/app/1", ORIGIN} & destination.pairs().keys()


@pytest.mark.parametrize(
    ("key", "value"),
    [(BOOKMARK, ""), (BOOKMARK, "99999"), (ORIGIN, "Rome"), (ORIGIN, json.dumps({"format": 2}))],
)
def test_make_mirror_refuses_to_overwrite_foreign_data_at_its_bookmark_keys(
    source, destination, key, value
):
    source.put("/app/1")
    destination.put(key, value=value)
    assert any(f'Error: "{key}" is not' in each for each in failure(source, destination.endpoint))
    assert destination.pairs() == {key: value}


def test_a_source_key_that_would_overwrite_the_mirrors_metadata_key_is_refused(source, destination):
    source.put(ORIGIN)
    lines = failure(source, destination.endpoint, [f"--bookmark={BOOKMARK}"])
    assert "would replace this mirror's own" in lines[0]


def test_a_mirror_in_the_other_direction_skips_the_origin_that_the_first_one_left(
    source, destination
):
    words = [f"--bookmark={BOOKMARK}"]
    catch_up(source, destination, words)
    destination.client.delete(BOOKMARK)
    destination.put("/app/after the fail-over")
    theirs = destination.pairs()[ORIGIN]
    assert catch_up(destination, source, words) == []
    own = source.pairs()[ORIGIN]
    destination.put(ORIGIN, value=theirs)
    destination.client.delete(ORIGIN)
    assert catch_up(destination, source, words) == []
    assert source.pairs("/app/") == destination.pairs("/app/")
    assert source.pairs()[ORIGIN] == own != theirs


def test_make_mirror_works_with_permissions_for_only_its_prefix_and_bookmark_key(source):
    source.put("/app/1")
    with side() as destination:
        for line in (
            *("user add root:root", "user grant-role root root", "user add copier:copier"),
            *("role add copier", "user grant-role copier copier"),
            "role grant-permission copier write /app/ --prefix",
            f"role grant-permission copier readwrite {BOOKMARK}",
            "auth enable",
        ):
            destination.ctl(line)
        with Client(destination.endpoint, user="root", password="root") as destination.client:
            words = [*APP, "--dest-user=copier:copier"]
            (warning,) = catch_up(source, destination, words)
            assert f'without permission to read and write "{ORIGIN}"' in warning
            assert catch_up(source, destination, words) == []
            assert destination.pairs("/app/") == source.pairs("/app/")
            lines = failure(source, destination.endpoint, [*words, "--prune"])
            assert "--prune needs permission to read" in lines[0]


# Keys that the source has deleted meanwhile


@pytest.mark.parametrize("compacted", ["neither", "destination"])
def test_resuming_a_mirrors_first_copy_drops_keys_the_source_deleted_but_keeps_foreign_keys(
    source, destination, compacted
):
    destination.put("/app/before")
    stop_in_the_first_copy(source, destination)
    destination.put("/app/after")
    source.client.delete("/app/a")
    if compacted == "destination":
        destination.compact()
    catch_up(source, destination)
    others = {"/app/before": "v", "/app/after": "v"}
    assert destination.pairs("/app/") == source.pairs("/app/") | others


def test_a_first_copy_whose_revision_was_compacted_starts_anew_and_counts_the_keys_that_it_keeps(
    source, destination
):
    destination.put("/app/before")
    stop_in_the_first_copy(source, destination)
    source.client.delete("/app/a")
    source.compact()
    assert catch_up(source, destination)[-1] == leftovers(2, "/app/a")
    assert {"/app/a", "/app/before"} <= destination.pairs().keys()


def test_make_mirror_keeps_a_foreign_destination_key_written_in_one_txn_with_its_metadata(
    source, destination
):
    catch_up(source, destination)
    origin = destination.pairs()[ORIGIN]
    destination.client.delete("", prefix=True)
    destination.client.txn().then(put(ORIGIN, origin), put("/app/theirs", "v")).commit()
    catch_up(source, destination)
    assert "/app/theirs" in destination.pairs()


def test_following_the_hints_after_a_compaction_error_resyncs_the_mirror(source, destination):
    many = [f"/app/many/{number}" for number in range(300)]
    source.put("/app/kept", *many)
    catch_up(source, destination)
    source.client.delete("/app/many/", prefix=True)
    source.compact()
    way_out = f'delete the key "{BOOKMARK}" in the destination and run the command again'
    stay = "keys that the source lacks stay in the destination"
    lines = failure(source, destination.endpoint)
    assert lines == [COMPACTED, f"hint: to copy all keys anew, {way_out}; {stay}"]
    destination.client.delete(BOOKMARK)
    assert catch_up(source, destination) == [leftovers(300, "/app/many/0")]
    assert destination.pairs().keys() >= set(many)
    (warning,) = catch_up(source, destination, PRUNE)
    assert warning == 'Warning: deleting keys that the source lacks (300, such as "/app/many/0")'
    assert destination.pairs("/app/") == source.pairs("/app/")


@pytest.mark.parametrize("has_bookmark", [False, True])
@pytest.mark.parametrize("has_revision", [False, True])
def test_prune_deletes_only_unleased_keys_below_the_destinations_prefix_that_the_source_lacks(
    source, destination, has_bookmark, has_revision
):
    source.put("/app/1")
    destination.put("/m1", "/mold", "/outside")
    destination.client.put("/mlock", "v", lease=destination.client.lease(3600))
    # The bookmark lies below the destination's prefix.
    words = ["--prefix=/app/", "--dest-prefix=/m", "--prune"]
    own = {BOOKMARK, ORIGIN} if has_bookmark else set()
    if has_bookmark:
        words.append(f"--bookmark={BOOKMARK}")
    if has_revision:
        words.append(f"--rev={source.revision + 1}")
    source.put("/app/2")
    wanted = {"/m1", "/m2", "/mlock", "/outside", *own}
    (warning,) = mirror_until(
        lambda: destination.pairs().keys() == wanted, source, destination.endpoint, words
    )
    assert warning.endswith('(1, such as "/mold")')


def prune(source, destination, monkeypatch, *words):
    """Prune and copy; returns the warnings."""
    followed = []
    monkeypatch.setattr(mirror_task.Mirror, "_follow", lambda _, start: followed.append(start))
    words = ["make-mirror", "--prune", *words, destination.endpoint]
    _, error, status = run_cli(words, environment(source.server))
    assert (status, len(followed)) == (0, 1)
    return error.decode().splitlines()


def spared(count, first, reason):
    """The warning of keys that --prune leaves."""
    return (
        f"Warning: keys that the source lacks stay in the destination ({count}, such as "
        f'"{first}"), because {reason}'
    )


@pytest.mark.parametrize("has_revision", [False, True])
@pytest.mark.parametrize("word", ["--dest-prefix=/app/", "--no-dest-prefix"])
def test_prune_deletes_nothing_if_the_source_has_no_key_under_the_prefix(
    source, destination, monkeypatch, word, has_revision
):
    source.put("/app/1")
    destination.put("/app/1", "/app/2")
    words = ["--prefix=/typo/", word, f"--rev={source.revision + 1 if has_revision else 0}"]
    assert prune(source, destination, monkeypatch, *words) == [
        spared(2, "/app/1", 'the source has no key below "/typo/"')
    ]
    assert destination.pairs().keys() == {"/app/1", "/app/2"}


@pytest.mark.parametrize("keys", [["/app/1"], ["/app", "/app/1"]])
@pytest.mark.parametrize("target", ["/app", "/copy"])
def test_prune_spares_the_neighbours_of_a_folder_that_has_all_keys_of_the_source(
    source, destination, monkeypatch, target, keys
):
    source.put(*keys)
    neighbours = {f"{target}-prod/1", f"{target}le"}
    destination.put(target, f"{target}/old", *neighbours)
    deleting, kept = prune(
        source, destination, monkeypatch, "--prefix=/app", f"--dest-prefix={target}"
    )
    assert f"deleting keys that the source lacks ({3 - len(keys)}, " in deleting
    assert kept == spared(2, f"{target}-prod/1", 'the source has only the path "/app"')
    assert destination.pairs().keys() == {key.replace("/app", target) for key in keys} | neighbours


@pytest.mark.parametrize(
    ("prefix", "keys"),
    [("/app", ["/app/1", "/app-1"]), ("/app/", ["/app/"]), ("", ["/app/1"]), ("", [])],
)
def test_prune_covers_the_whole_prefix_if_that_is_empty_or_not_a_folder_without_its_slash(
    source, destination, monkeypatch, prefix, keys
):
    source.put(*keys)
    destination.put(f"{prefix}-old", f"{prefix}/old")
    (warning,) = prune(source, destination, monkeypatch, f"--prefix={prefix}")
    assert "deleting keys that the source lacks (2, " in warning
    assert destination.pairs().keys() == set(keys)


def test_prune_keeps_a_key_that_is_written_after_it_was_listed(source, destination, monkeypatch):
    source.put("/app/1")
    destination.put("/app/old", "/app/rewritten")
    fail_before(monkeypatch, mirror_task, "_batches", lambda: destination.put("/app/rewritten"))
    monkeypatch.setattr(mirror_task.Mirror, "_follow", lambda *_: None)
    words = ["make-mirror", *PRUNE, destination.endpoint]
    assert run_cli(words, environment(source.server))[2] == 0
    assert destination.pairs("/app/").keys() == {"/app/1", "/app/rewritten"}


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("word", "advice"),
    [("--rev=2", "again without --rev; keys that"), (APP[1], f'delete the key "{BOOKMARK}"')],
)
def test_make_mirror_from_a_compacted_revision_hints_to_drop_rev_or_delete_the_bookmark(
    source, destination, word, advice
):
    source.compact()
    destination.put(BOOKMARK, value="2 0")
    streams = Streams(io.BytesIO(), io.BytesIO(), Terminal())
    assert (
        run(["make-mirror", word, destination.endpoint], streams, environment(source.server)) == 1
    )
    error, hint = streams.stderr.getvalue().decode().splitlines()
    assert error == COMPACTED
    assert advice in hint


@pytest.mark.parametrize("stream", [Terminal, io.BytesIO])
def test_a_copy_without_a_bookmark_counts_the_keys_that_it_keeps_only_on_a_terminal(
    source, destination, monkeypatch, stream
):
    source.put("/app/new")
    destination.put("/app/old")
    monkeypatch.setattr(mirror_task.Mirror, "_follow", lambda *_: None)
    streams = Streams(io.BytesIO(), io.BytesIO(), stream())
    assert run(["make-mirror", destination.endpoint], streams, environment(source.server)) == 0
    warnings = streams.stderr.getvalue().decode().splitlines()
    assert warnings == ([leftovers(1, "/app/old")] if stream is Terminal else [])
    assert destination.pairs().keys() == {"/app/new", "/app/old"}


def test_a_copy_in_a_script_without_a_bookmark_does_not_list_the_destination(
    source, destination, monkeypatch
):
    source.put("/app/new")
    destination.put("/app/old")
    monkeypatch.setattr(mirror_task.Mirror, "_follow", lambda *_: None)
    monkeypatch.setattr(mirror_leftovers, "Pages", lambda *_, **__: pytest.fail("keys are listed"))
    assert run_cli(["make-mirror", destination.endpoint], environment(source.server))[2] == 0
    assert destination.pairs().keys() == {"/app/new", "/app/old"}


@pytest.mark.parametrize(("count", "shown"), [(3, "3"), (4, "more than 3")])
def test_a_copy_into_a_large_destination_stops_counting_the_keys_that_it_keeps(
    source, destination, monkeypatch, count, shown
):
    destination.put(*(f"/app/{number}" for number in range(count)))
    monkeypatch.setattr(mirror_task.Mirror, "_follow", lambda *_: None)
    monkeypatch.setattr(mirror_leftovers, "MOST_COUNTED", 3)
    error = run_cli(["make-mirror", *APP, destination.endpoint], environment(source.server))[1]
    assert error.decode().splitlines() == [leftovers(shown, "/app/0")]


# A source that fails, or is empty


def fail_before(monkeypatch, module, name, fail):
    """Have the source fail before the first call of a function."""
    original = getattr(module, name)

    def failing(*arguments):
        monkeypatch.setattr(module, name, original)
        fail()
        return original(*arguments)

    monkeypatch.setattr(module, name, failing)


@pytest.mark.parametrize("moment", ["start", "middle", "end"])
def test_make_mirror_failing_in_a_recopy_loses_no_keys_and_bookmarks_only_a_finished_copy(
    destination, monkeypatch, moment
):
    keys = [f"/app/{number:04}" for number in range(FIRST_PAGE + 300)]
    with side() as source:
        source.put(*keys, value="old")
        catch_up(source, destination)
        source.put(*keys, value="new")
        source.ctl("user add root:root")
        source.ctl("user grant-role root root")
        destination.client.delete(BOOKMARK)

        def refuse_everything():
            source.ctl("auth enable")

        if moment == "start":
            refuse_everything()
        elif moment == "middle":
            fail_before(monkeypatch, paging, "advance_page", refuse_everything)
        else:
            fail_before(monkeypatch, mirror_task, "Watch", refuse_everything)
        lines = failure(source, destination.endpoint, [*APP, "--max-txn-ops=8"])
    assert "user name is empty" in lines[0]
    copy = destination.pairs()
    values = {"start": {"old"}, "middle": {"old", "new"}, "end": {"new"}}
    assert {copy[key] for key in keys} == values[moment]
    assert (BOOKMARK in copy) == (moment == "end")


def test_a_compaction_during_the_initial_copy_fails_the_mirror_without_a_bookmark(
    source, destination, monkeypatch
):
    source.put(*(f"/app/{number:04}" for number in range(FIRST_PAGE + 1)))
    fail_before(monkeypatch, paging, "advance_page", source.compact)
    lines = failure(source, destination.endpoint)
    assert lines == [COMPACTED, "hint: to copy all keys anew, run the command again"]
    assert BOOKMARK not in destination.pairs()
    catch_up(source, destination)
    assert destination.pairs("/app/") == source.pairs("/app/")


def test_recopying_from_an_empty_source_warns_and_keeps_the_mirrored_keys(source, destination):
    source.put("/app/1")
    catch_up(source, destination)
    copy = destination.pairs("/app/")
    source.client.delete("/app/", prefix=True)
    destination.client.delete(BOOKMARK)
    (warning,) = mirror_until(
        lambda: BOOKMARK in destination.pairs(), source, destination.endpoint, APP
    )
    assert warning == leftovers(2, "/app/1")
    assert destination.pairs("/app/") == copy


# One cluster as source and destination


@pytest.mark.parametrize("keys", [[], ["/app/1"]], ids=["empty", "filled"])
@pytest.mark.parametrize(
    "words",
    [
        "",
        "--prefix=/app/",
        "--dest-prefix=/copy/",
        "--prefix=/app/ --dest-prefix=/app/copy/",
        "--prefix=/app/ --dest-prefix=/copy/ --bookmark=/app/mirror",
    ],
)
def test_a_mirror_into_its_own_source_is_refused_and_changes_nothing(source, words, keys):
    source.put(*keys)
    revision = source.revision
    other_name = source.endpoint.replace("127.0.0.1", "localhost")
    assert "are the same cluster" in failure(source, other_name, words.split())[0]
    assert source.revision == revision
    assert not source.client.leases()


def test_make_mirror_within_one_cluster_fails_rather_than_write_into_its_source_prefix(source):
    words = ["--prefix=app/", "--no-dest-prefix"]
    source.put("app/1", value="precious")
    mirror_until(lambda: "1" in source.pairs(), source, source.endpoint, words)
    source.put("app/app/1")
    assert 'would write to "app/1"' in failure(source, source.endpoint, words)[0]
    assert source.pairs()["app/1"] == "precious"


def test_pruning_in_a_parent_of_the_source_prefix_deletes_no_source_keys(source):
    words = ["--prefix=/app/in/", "--dest-prefix=/app/", f"--bookmark={BOOKMARK}"]
    source.put("/app/in/1", "/app/in/2")
    mirror_until(lambda: BOOKMARK in source.pairs(), source, source.endpoint, words)
    source.put("/app/in/3")
    source.client.delete("/app/in/1")
    source.client.delete(BOOKMARK)
    mirror_until(lambda: BOOKMARK in source.pairs(), source, source.endpoint, [*words, "--prune"])
    assert source.pairs("/app/").keys() == {"/app/in/2", "/app/in/3", "/app/2", "/app/3"}


def test_make_mirror_works_between_distinct_clusters_with_the_same_id_and_keys():
    with side(GOLDEN_IDS) as source, side(GOLDEN_IDS) as destination:
        source.put("/app/1")
        destination.put("/app/1")
        mirror_until(lambda: BOOKMARK in destination.pairs(), source, destination.endpoint, APP)
        assert not destination.client.leases()


def test_make_mirror_accepts_a_namespaced_proxy_of_the_source_as_destination(source):
    source.put("/app/1")
    address = f"127.0.0.1:{free_port()}"
    flags = [f"--listen-addr={address}", f"--endpoints={source.endpoint}", "--namespace=/copy"]
    proxy = Forked("pykvd", ["grpc-proxy", "start", *flags], stderr=subprocess.DEVNULL)
    try:
        mirror_until(lambda: "/copy/mirror" in source.pairs(), source, address, APP)
    finally:
        proxy.kill()
        proxy.wait()
    assert source.pairs("/copy/app/") == {"/copy/app/1": "v"}
