"""Each command that makes or applies a copy, with a source that fails or is empty.

The last good copy must survive, and whatever reads the result must be able to tell.
"""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
import yaml

from pykvd.client import Client
from pykvd.store.archive.objects import Archive
from tests.harness import PYKVD, Server, running, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli

#: Enough for several pages of an export, and several messages of a snapshot.
KEYS = {b"/app/%04d" % number: b"v" * 100 for number in range(1200)}
#: How many of its bytes a source delivers before it fails.
DELIVERED = {
    "start": lambda _size: 0,
    "middle": lambda size: size // 2,
    "end": lambda size: size - 1,
}
PARSERS = {
    "json": json.loads,
    "jsonl": lambda text: [json.loads(line) for line in text.splitlines() if line],
    "yaml": yaml.safe_load,
}

each_failure = pytest.mark.parametrize("failure", DELIVERED)
each_failure_or_empty = pytest.mark.parametrize("failure", [*DELIVERED, "empty"])
each_format = pytest.mark.parametrize("form", PARSERS)


@dataclass
class Source:
    """A server with KEYS, and good copies of it."""

    server: Server
    archive: Path
    snapshot: Path


def pykvctl(server, *words, stdin=b""):
    return run_cli(list(map(str, words)), environment(server), stdin)


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    home = tmp_path_factory.mktemp("copies")
    flags = [f"--backup-to={home / 'live'}", "--backup-lag=100ms"]
    with running(PYKVD, flags) as server, Client(server.endpoint) as client:

        def is_archived():
            timelines = Archive.open(home / "live").catalog().timelines
            revision = client.range("/").revision
            return any(each.newest.last >= revision for each in timelines)

        pairs = list(KEYS.items())
        for first in range(0, len(pairs), 400):
            wait_until(is_archived, "the archive")
            client.put_many(dict(pairs[first : first + 400]))
        wait_until(is_archived, "the archive")
        shutil.copytree(home / "live", home / "archive")
        assert pykvctl(server, "snapshot", "save", home / "good.db")[2] == 0
        yield Source(server, home / "archive", home / "good.db")


@pytest.fixture(scope="module")
def copy_server():
    with running(PYKVD) as server, Client(server.endpoint) as client:
        client.put_many(KEYS)
        yield server


@pytest.fixture
def copy(copy_server):
    """A server with a good copy of KEYS, which must be intact after the test."""
    with Client(copy_server.endpoint) as client:
        yield copy_server
        left = {pair.key: pair.value for pair in client.scan("/app/", prefix=True)}
        if left != KEYS:
            client.put_many(KEYS)
        assert left == KEYS


@pytest.fixture
def member(source, tmp_path):
    """A data directory with a good copy, which must be intact and alone after the test."""
    directory = tmp_path / "home" / "member.etcd"
    words = ("snapshot", "restore", source.snapshot, "--data-dir", directory)
    assert pykvctl(source.server, *words)[2] == 0
    before = files_in(directory.parent)
    yield directory
    assert files_in(directory.parent) == before


class FailingProxy(grpc.GenericRpcHandler):
    """Passes calls on until their responses exceed `limit` bytes in all.

    It then fails each call, or with `ends_quietly` ends it as if it were complete.
    """

    def __init__(self, channel, limit, ends_quietly):
        self._channel = channel
        self._limit = limit
        self._ends_quietly = ends_quietly
        self.delivered = 0
        self.endpoint = ""

    def service(self, details):
        def respond(request, context):
            for response in self._channel.unary_stream(details.method)(request):
                self.delivered += len(response)
                if self.delivered <= self._limit:
                    yield response
                elif not self._ends_quietly:
                    context.abort(grpc.StatusCode.DATA_LOSS, "the source has failed")

        return grpc.unary_stream_rpc_method_handler(respond)


@contextmanager
def proxied(server, limit=float("inf"), *, ends_quietly=False):
    with grpc.insecure_channel(server.endpoint) as channel, ThreadPoolExecutor(2) as threads:
        proxy = FailingProxy(channel, limit, ends_quietly)
        listener = grpc.server(threads, [proxy])
        proxy.endpoint = f"127.0.0.1:{listener.add_insecure_port('127.0.0.1:0')}"
        listener.start()
        try:
            yield proxy
        finally:
            listener.stop(None).wait()


def failing_at(failure, server, *reading):
    """A proxy that fails within what the command `reading` gets from the server."""
    if failure == "empty":
        return proxied(server, 0, ends_quietly=True)
    with proxied(server) as counting:
        assert pykvctl(counting, *reading)[2] == 0
    return proxied(server, DELIVERED[failure](counting.delivered))


def cut(data, failure):
    """What is left of a file; at `start` a few bytes, since `empty` has none."""
    return b"" if failure == "empty" else data[: max(DELIVERED[failure](len(data)), 16)]


@each_format
@each_failure
def test_a_failed_export_leaves_the_existing_output_file_unchanged(source, tmp_path, form, failure):
    file = tmp_path / f"app.{form}"
    assert pykvctl(source.server, "export", "/app/", file)[2] == 0
    before = files_in(tmp_path)
    with failing_at(failure, source.server, "export", "/app/") as proxy:
        out, err, status = pykvctl(proxy, "export", "/app/", file)
    assert (out, status) == (b"", 1)
    assert b"the source has failed" in err
    assert files_in(tmp_path) == before


@each_format
def test_an_empty_export_backs_up_the_file_that_it_overwrites(source, tmp_path, form):
    file = tmp_path / f"app.{form}"
    assert pykvctl(source.server, "export", "/app/", file)[2] == 0
    kept = tmp_path / f"app.{form}.before-empty"
    expected = {kept: file.read_bytes(), file: b"" if form == "jsonl" else b"{}\n"}
    for _ in range(2):
        _, err, status = pykvctl(source.server, "export", "/ap/", file)
        assert status == 0
        assert err.startswith(b'Warning: no keys to export under "/ap/"')
        assert files_in(tmp_path) == expected


@each_format
@each_failure
def test_import_and_json_or_yaml_parsers_reject_the_output_of_a_failed_export(
    source, copy, form, failure
):
    with failing_at(failure, source.server, "export", "/app/") as proxy:
        stream, _, status = pykvctl(proxy, "export", "/app/", "--format", form)
    assert status == 1
    assert (b"/app/0000" in stream) == (failure != "start")
    for flags in ([], ["--prune"]):
        _, err, status = pykvctl(copy, "import", "-", "/app/", *flags, stdin=stream)
        assert status == 3
        assert b"the export that wrote this has failed" in err
    with pytest.raises((ValueError, yaml.YAMLError)):
        PARSERS[form](stream)


@each_format
def test_import_with_prune_refuses_the_output_of_an_empty_export(source, copy, form):
    stream, err, status = pykvctl(source.server, "export", "/ap/", "--format", form)
    assert (err, status) == (b'Warning: no keys to export under "/ap/"\n', 0)
    assert not PARSERS[form](stream)
    _, err, status = pykvctl(copy, "import", "-", "/app/", "--prune", stdin=stream)
    assert (status, b"has no keys" in err) == (3, True)


@each_failure_or_empty
def test_import_with_prune_refuses_the_truncated_json_output_of_get(source, copy, failure):
    whole = pykvctl(source.server, "get", "/app/", "--prefix", "-w", "json")[0]
    stream = cut(whole.strip(), failure)
    assert pykvctl(copy, "import", "-", "/app/", "--prune", stdin=stream)[2] == 3


@pytest.mark.parametrize("flags", [[], ["--format=etcd"]], ids=["plain", "converted"])
@each_failure_or_empty
def test_a_failed_snapshot_save_leaves_the_existing_output_file_unchanged(
    source, tmp_path, failure, flags
):
    file = shutil.copy(source.snapshot, tmp_path)
    before = files_in(tmp_path)
    with failing_at(failure, source.server, "snapshot", "save", "-") as proxy:
        out, _, status = pykvctl(proxy, "snapshot", "save", file, *flags)
    assert (out, status) == (b"", 5)
    assert files_in(tmp_path) == before


@pytest.mark.parametrize("flags", [[], ["--format=etcd"]], ids=["plain", "converted"])
@each_failure_or_empty
def test_snapshot_restore_refuses_the_piped_output_of_a_failed_snapshot_save(
    source, member, failure, flags
):
    with failing_at(failure, source.server, "snapshot", "save", "-") as proxy:
        stream, _, status = pykvctl(proxy, "snapshot", "save", "-", *flags)
    assert status == 5
    words = ("snapshot", "restore", "-", "--data-dir", member, "--replace")
    assert pykvctl(source.server, *words, stdin=stream)[2] == 1


@each_failure_or_empty
def test_snapshot_restore_refuses_a_truncated_snapshot(source, member, tmp_path, failure):
    file = tmp_path / "cut.db"
    file.write_bytes(cut(source.snapshot.read_bytes(), failure))
    for place in ([member, "--replace"], [member.with_name("new.etcd")]):
        assert pykvctl(source.server, "snapshot", "restore", file, "--data-dir", *place)[2] == 1


@pytest.mark.parametrize("failure", ["start", "middle", "empty"])
def test_snapshot_convert_refuses_a_truncated_snapshot_and_writes_no_output(
    source, tmp_path, failure
):
    stream = cut(source.snapshot.read_bytes(), failure)
    for output in (tmp_path / "new.db", "-"):
        out, _, status = pykvctl(source.server, "snapshot", "convert", "-", output, stdin=stream)
        assert (out, status) == (b"", 1)
    assert not files_in(tmp_path)


def test_a_snapshot_that_is_cut_in_its_checksum_is_converted_with_a_warning(source, tmp_path):
    stream = cut(source.snapshot.read_bytes(), "end")
    new = tmp_path / "new.db"
    _, err, status = pykvctl(source.server, "snapshot", "convert", "-", new, stdin=stream)
    assert (status, b"Warning: the snapshot does not end with its checksum" in err) == (0, True)
    described = pykvctl(source.server, "snapshot", "status", new, "-w", "json")[0]
    assert json.loads(described)["totalKey"] == len(KEYS)


@pytest.mark.parametrize("command", ["convert", "salvage"])
@each_failure_or_empty
def test_a_truncated_input_snapshot_never_overwrites_an_existing_output_file(
    source, tmp_path, failure, command
):
    stream = cut(source.snapshot.read_bytes(), failure)
    good = shutil.copy(source.snapshot, tmp_path)
    before = files_in(tmp_path)
    assert pykvctl(source.server, "snapshot", command, "-", good, stdin=stream)[2] == 1
    assert files_in(tmp_path) == before


@each_failure_or_empty
def test_salvaging_a_truncated_snapshot_fails_reports_losses_or_recovers_all_keys(
    source, tmp_path, failure
):
    stream = cut(source.snapshot.read_bytes(), failure)
    new = tmp_path / "new.db"
    out, _, status = pykvctl(source.server, "snapshot", "salvage", "-", new, stdin=stream)
    assert new.exists() == (status == 0)
    assert status == 1 or b"lost: " in out or b"Snapshot of %d keys" % len(KEYS) in out


@each_failure_or_empty
def test_a_failed_migration_leaves_no_data_directory(source, copy, tmp_path, failure):
    with failing_at(failure, source.server, "snapshot", "save", "-") as proxy:
        words = (proxy.endpoint, "--skip-v2", "--data-dir", tmp_path / "new.etcd")
        out, _, status = pykvctl(copy, "migrate-from", *words)
    assert (out, status) == (b"", 5)
    assert not list(tmp_path.iterdir())


def damaged_archive(source, folder, failure):
    """A copy of the archive whose first, middle or last object is cut, or that has none."""
    shutil.copytree(source.archive, folder)
    objects = sorted(files_in(folder), key=lambda path: path.stat().st_mtime_ns)
    if failure == "empty":
        for path in objects:
            path.unlink()
    else:
        path = objects[DELIVERED[failure](len(objects))]
        path.write_bytes(cut(path.read_bytes(), "middle"))
    return folder


@each_failure_or_empty
def test_restoring_a_damaged_backup_fails_and_leaves_the_data_directory_unchanged(
    source, member, tmp_path, failure
):
    archive = damaged_archive(source, tmp_path / "archive", failure)
    words = ("backup", "restore", archive, "--latest", "--data-dir")
    for place in ([member, "--replace"], [member.with_name("new.etcd")]):
        assert pykvctl(source.server, *words, *place)[2] == 1


@each_failure_or_empty
def test_restoring_a_damaged_backup_into_a_live_cluster_fails_and_changes_no_key(
    source, copy, tmp_path, failure
):
    archive = damaged_archive(source, tmp_path / "archive", failure)
    words = ("backup", "restore", archive, "--latest", "--into", copy.endpoint, "--prefix=/app/")
    out, _, status = pykvctl(copy, *words)
    assert (out, status) == (b"", 1)
