"""A real S3 server in the place of a directory; it and the member that archives are killed."""

import os
import re
import shlex
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import pykvd.backup
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.object_store import PART_BYTES, ObjectStore
from pykvd.store.archive.objects import open_store
from tests.harness import PYKVD, running, wait_until
from tests.harness.ports import free_port
from tests.integration.backup.commands import Backups
from tests.integration.docs.samples import ROOT


class ObjectServer:
    """moto's server; what it holds is gone with its process."""

    def __init__(self) -> None:
        self.url = f"http://127.0.0.1:{free_port()}"
        self.variables = {
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "never-shown",
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": self.url,
            # With credentials nothing asks for others; if it did, it would ask this server.
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_METADATA_ENDPOINT": self.url,
        }
        self.start()

    def start(self) -> None:
        port = self.url.rpartition(":")[2]
        self._process = subprocess.Popen(
            [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", port],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=os.environ | self.variables,
        )
        wait_until(self._has_bucket, "the object store")

    def _has_bucket(self) -> bool:
        try:
            for name in ("bucket", "backups"):
                request = urllib.request.Request(f"{self.url}/{name}", method="PUT")
                urllib.request.urlopen(request, timeout=10).close()
        except OSError:
            return False
        return True

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


@pytest.fixture(scope="module")
def objects() -> Iterator[ObjectServer]:
    with pytest.MonkeyPatch.context() as patch:
        server = ObjectServer()
        for name, value in server.variables.items():
            patch.setenv(name, value)
        yield server
        server.kill()


def test_the_s3_store_writes_lists_and_deletes_large_and_many_objects(
    objects: ObjectServer,
) -> None:
    store = open_store("s3://bucket/many")
    assert isinstance(store, ObjectStore)
    large = os.urandom(2 * PART_BYTES + 1)
    pieces = [large[:1000], large[1000 : PART_BYTES + 1], memoryview(large)[PART_BYTES + 1 :]]
    assert store.write("a/large", pieces) == len(large)
    assert b"".join(store.read("a/large")) == large
    paths = [f"b/{number}" for number in range(5)]
    for path in paths:
        store.write(path, [b"x"])
    assert dict(store.list()) == {"a/large": len(large)} | dict.fromkeys(paths, 1)
    store.delete([*paths, "a/gone"])
    assert [path for path, _ in store.list()] == ["a/large"]


def test_google_and_azure_urls_open_the_matching_object_store(
    objects: ObjectServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Google's store understands S3's requests, so that moto can answer for it."""
    for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
        monkeypatch.setenv(name, objects.url.removeprefix("http://"))
    monkeypatch.setenv("GOOGLE_BASE_URL", objects.url)
    monkeypatch.setenv("GOOGLE_BEARER_TOKEN", "dummy")
    store = open_store("gs://bucket/google")
    large = os.urandom(PART_BYTES + 1)
    store.write("a/large", [large])
    assert b"".join(store.read("a/large")) == large
    assert list(open_store("s3://bucket/google").list()) == [("a/large", len(large))]
    store.delete(["a/large"])
    assert list(store.list()) == []

    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "account")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")
    monkeypatch.setenv("AZURE_STORAGE_ENDPOINT", objects.url)
    for url in ("az://box/a/b", "abfss://box@account.dfs.core.windows.net/a/b"):
        # The answer is not one of Azure's, but the request was right.
        with pytest.raises(ArchiveError, match=r"/box\?restype=container&comp=list&prefix=a%2Fb"):
            list(open_store(url).list())


def test_an_interrupted_upload_leaves_no_object(objects: ObjectServer) -> None:
    store = open_store("s3://bucket/cut")

    def pieces() -> Iterator[bytes]:
        yield bytes(PART_BYTES + 1)
        raise ArchiveError("the store was closed")

    with pytest.raises(ArchiveError, match="the store was closed"):
        store.write("a/b", pieces())
    assert list(store.list()) == []


def test_the_archive_is_intact_after_the_member_and_the_s3_server_are_killed(
    objects: ObjectServer, tmp_path: Path
) -> None:
    place = "s3://bucket/cluster"
    with running(PYKVD, (f"--backup-to={place}", "--backup-lag=100ms")) as server:
        backups = Backups(server, tmp_path)
        backups.place = place
        backups("put", "a", "1")
        backups.archived()
        server.kill()
        server.start()
        backups("put", "b", "2")
        revision = backups.archived()
        (stretch,) = pykvd.backup.list(place)
        assert (stretch.first, stretch.last) == (1, revision)

        objects.kill()
        backups("put", "c", "3")
        wait_until(lambda: "failed to archive" in server.log_text(), "a failure")
        server.kill()
        objects.start()
        server.start()
        backups("put", "d", "4")
        revision = backups.archived()
        found = pykvd.backup.verify(place)
        assert (found.revision, found.problems) == (revision, ())
        assert "never-shown" not in server.log_path.read_text()


def typed_in_the_manual() -> list[str]:
    """The command lines of docs/backups.md, as they stand there."""
    text = re.sub(r" \\\n +", " ", (ROOT / "docs" / "backups.md").read_text())
    found = re.findall(
        r"^(?: +|\$ )(pykvctl backup .*)|`(pykvctl backup [^`]* URL[^`]*)`", text, re.MULTILINE
    )
    return [block or inline for block, inline in found]


def test_the_s3_backup_commands_of_the_manual_work_as_written(
    objects: ObjectServer, tmp_path: Path
) -> None:
    """Only the moment, the address and the directory are others."""
    place = "s3://backups/cluster"
    with running(
        PYKVD, (f"--backup-to={place}", "--backup-every=1h", "--backup-keep=7d")
    ) as server:
        backups = Backups(server, tmp_path)
        backups("put", "app/color", "green")
        # Changes within a second of each other may count as made at the same time.
        moment = int(time.time()) + 2
        wait_until(lambda: time.time() > moment, "that time to pass")
        backups("del", "app/", "--prefix")
        revision = backups.revision()
        backups("put", "other", "x")
        server.stop()
        server.start()
        others = {
            "'2026-12-17 14:05'": time.strftime("'%Y-%m-%d %H:%M:%S'", time.localtime(moment)),
            "91377": str(revision),
            "127.0.0.1:2379": server.endpoint,
            "/var/lib/rehearsal": str(tmp_path / "restored"),
            "/var/lib/pykvd": str(tmp_path / "missing"),
            " URL": f" {place}",
        }
        for line in typed_in_the_manual():
            for word, here in others.items():
                line = line.replace(word, here)
            backups(*shlex.split(line)[1:])
        assert backups("get", "app/color") == "app/color\ngreen\n"
    assert (tmp_path / "restored" / "member").is_dir()
    assert (tmp_path / "missing" / "member").is_dir()
