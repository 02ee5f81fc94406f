"""Snapshots as people keep them: packed, piped, cut short, or not snapshots at all."""

import bz2
import gzip
import io
import lzma
import os
import re
import sys
import tarfile
import zipfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from importlib import import_module
from pathlib import Path

import pytest

from pykvd.client import Client
from pykvd.store.etcdfiles.database import is_etcd
from pykvd.store.mvcc.integrity.page_format import current_meta
from tests.harness import PYKVD, Server, running
from tests.harness.damage import store_file
from tests.integration.migration.answers import ctl
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.unit.store.etcdfiles.bolt.invariants import check


def zipped(**files: bytes) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(f"backup/{name}", content)
    return out.getvalue()


def tarred(**files: bytes) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"../{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return out.getvalue()


def zstd_compressed(content: bytes) -> bytes:
    zstd = import_module(f"{'backports' if sys.version_info < (3, 14) else 'compression'}.zstd")
    return zstd.compress(content[:999]) + zstd.compress(content[999:])


PACKERS: dict[str, Callable[[bytes], bytes]] = {
    "gzip": gzip.compress,
    "zstd": zstd_compressed,
    "xz": lambda content: lzma.compress(content, preset=0),
    "bzip2": bz2.compress,
    "zip": lambda content: zipped(state=b"{}", snapshot=content),
    "tar": lambda content: tarred(certificate=b"-----", snapshot=content),
    "tar.gz": lambda content: gzip.compress(tarred(snapshot=content)),
}


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(PYKVD) as started:
        with Client(started.endpoint) as client:
            for number in range(20):
                client.put(f"key{number}", os.urandom(1000))
        yield started


@pytest.fixture(scope="module", params=["pykvd", "etcd"])
def plain(
    request: pytest.FixtureRequest, server: Server, tmp_path_factory: pytest.TempPathFactory
) -> Path:
    file = tmp_path_factory.mktemp("plain") / "snapshot.db"
    ctl("snapshot", "save", file, f"--format={request.param}", server=server)
    return file


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


def errors(content: bytes, *flags: str) -> list[str]:
    """What each command says about a file that it must refuse; they leave nothing behind."""
    Path("file").write_bytes(content)
    said = []
    for command in (["status"], ["get"], ["hashkv"], ["verify"], ["restore"], ["convert", "new"]):
        out, err, status = run_cli(["snapshot", command[0], "file", *command[1:], *flags], {})
        assert status == 1
        said.append((out + err).decode())
    assert os.listdir() == ["file"]
    return said


@pytest.mark.parametrize("kind", PACKERS)
def test_compressed_snapshots_can_be_inspected_converted_and_restored(
    plain: Path, kind: str
) -> None:
    Path("packed").write_bytes(PACKERS[kind](plain.read_bytes()))
    for command in (["status"], ["hashkv"], ["get", "--hex"]):
        assert ctl("snapshot", *command, "packed") == ctl("snapshot", *command, plain)
    ctl("snapshot", "convert", "packed", "converted")
    ctl("snapshot", "restore", "packed", "--data-dir=new", "--bump-revision=0")
    for file in ("converted", "new/member/snap/db"):
        assert ctl("hashkv", file) == ctl("hashkv", plain)
    assert sorted(os.listdir()) == ["converted", "new", "packed"]


def test_data_converted_from_etcd_keep_pages_of_4_kb(plain: Path) -> None:
    if not is_etcd(plain):
        ctl("snapshot", "convert", plain, "etcds")
    ctl("snapshot", "restore", plain if is_etcd(plain) else "etcds", "--data-dir=new")
    file = store_file(Path("new"))
    with file.open("rb") as opened:
        assert current_meta(file, opened.fileno()).page_size == 4096


def test_restoring_etcds_snapshot_says_that_it_has_no_v2_keys(plain: Path) -> None:
    _, err, status = run_cli(["snapshot", "restore", str(plain)], {})
    assert (status, b"has no v2 keys" in err) == (0, is_etcd(plain))


def test_snapshot_status_and_verify_read_from_stdin_and_fifos(plain: Path) -> None:
    out, _, status = run_cli(["snapshot", "status", "-"], {}, gzip.compress(plain.read_bytes()))
    assert (out.decode(), status) == (ctl("snapshot", "status", plain), 0)
    os.mkfifo("pipe")
    with ThreadPoolExecutor() as pool:
        pool.submit(Path("pipe").write_bytes, plain.read_bytes())
        assert ctl("snapshot", "verify", "pipe").endswith("\npipe is sound\n")


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"", "file is empty"),
        (gzip.compress(b"", mtime=0), "file is empty"),
        (b'<?xml version="1.0"?>\n<Error><Code>NoSuchKey</Code>', "file is an XML page, perhaps"),
        (
            b"\xef\xbb\xbf<Error>\x1b<Code>AccessDenied</Code>",
            "download: <Error> <Code>AccessDenied",
        ),
        (b"\r\n<!DOCTYPE html><title>Sign in</title>", "file is an HTML page"),
        (b'{ "error": "forbidden"}', "file is a JSON page"),
        (tarred(a=b"1", b=b"2"), "file is a tar archive without a snapshot"),
        (tarred(**{"db": b"1", "0-0.wal": b"2"}), "archive of a data directory: unpack it"),
        (b"\x1f\x8b" + bytes(99), "file has gzip data that cannot be unpacked"),
    ],
    ids=range(9),
)
def test_the_error_for_a_file_that_is_no_snapshot_says_what_the_file_is(
    content: bytes, text: str
) -> None:
    assert all(text in said for said in errors(content))


@pytest.mark.parametrize("kind", [*PACKERS, "plain"])
def test_a_truncated_snapshot_is_reported_as_cut_short(plain: Path, kind: str) -> None:
    content = PACKERS.get(kind, bytes)(plain.read_bytes())
    for size in (len(content) // 2, 4096 + 32):
        for said in errors(content[:size]):
            assert "cut short" in said


@pytest.mark.parametrize("command", ["restore", "verify"])
@pytest.mark.parametrize("cut", [1, 31])
def test_a_snapshot_truncated_in_its_checksum_restores_only_with_skip_hash_check(
    plain: Path, command: str, cut: int
) -> None:
    Path("file").write_bytes(plain.read_bytes()[:-cut])
    said = ctl("snapshot", command, "file", fails=True)
    assert said == "file is cut short: it ends inside its checksum"
    ctl("snapshot", "restore", "file", "--skip-hash-check")


@pytest.mark.parametrize("command", ["restore", "verify"])
@pytest.mark.parametrize("more", [1, 480, 512])
def test_a_snapshot_with_trailing_bytes_after_its_checksum_is_refused(
    plain: Path, command: str, more: int
) -> None:
    Path("file").write_bytes(plain.read_bytes() + b"\n" * more)
    assert re.search(
        "missing hash|sha256|does not end with its checksum",
        ctl("snapshot", command, "file", fails=True),
    )


def test_verify_finds_every_damaged_page_that_restore_finds(plain: Path) -> None:
    content = plain.read_bytes()[:-32]
    for page in range(0, len(content), 4096):
        damaged = content[:page] + b"\xff" + content[page + 1 :]
        Path("file").write_bytes(damaged + sha256(damaged).digest())
        if not run_cli(["snapshot", "verify", "file"], {})[2]:
            ctl("snapshot", "restore", "file", f"--data-dir={page}")


def test_verify_says_that_a_file_without_checksum_needs_skip_hash_check(plain: Path) -> None:
    Path("file").write_bytes(plain.read_bytes()[:-32])
    assert ctl("snapshot", "verify", "file").endswith("--skip-hash-check\nfile is sound\n")
    assert "note" not in ctl("snapshot", "verify", plain)
    ctl("snapshot", "restore", "file", "--skip-hash-check")


def test_oversized_deeply_nested_or_ambiguous_compressed_snapshots_are_refused(plain: Path) -> None:
    content = plain.read_bytes()
    for said in errors(gzip.compress(content), f"--max-unpacked-bytes={len(content) - 1}"):
        assert f"file unpacks to more than {len(content) - 1} bytes" in said
    ctl("snapshot", "status", "file", f"--max-unpacked-bytes={len(content)}")
    assert "with 2 snapshots" in errors(zipped(a=content, b=content))[0]
    for _ in range(5):
        content = gzip.compress(content)
    assert "packed more than 4 times" in errors(content)[0]


@pytest.mark.parametrize("flags", [[], ["--format=etcd"]])
def test_a_snapshot_can_be_saved_to_stdout_a_fifo_or_a_symlink(
    server: Server, flags: list[str]
) -> None:
    out, _, status = run_cli(["snapshot", "save", "-", *flags], environment(server))
    assert (status, os.listdir()) == (0, [])
    Path("out").write_bytes(out)
    os.mkfifo("pipe")
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(Path("pipe").read_bytes)
        ctl("snapshot", "save", "pipe", *flags, server=server)
        Path("piped").write_bytes(reading.result())
    Path("link").symlink_to("target")
    ctl("snapshot", "save", "link", *flags, server=server)
    assert Path("pipe").is_fifo()
    assert Path("link").is_symlink()
    for file in ("out", "piped", "target"):
        assert is_etcd(Path(file)) == bool(flags)
        assert Path(file).stat().st_size % 512 == 32
        assert ctl("snapshot", "status", file).split(", ")[1:3] == ["21", "20"]


def test_converting_from_stdin_to_stdout_gives_the_same_hash_as_with_files(plain: Path) -> None:
    out, _, status = run_cli(["snapshot", "convert", "-", "-"], {}, plain.read_bytes())
    assert (status, os.listdir()) == (0, [])
    ctl("snapshot", "convert", plain, "converted")
    assert run_cli(["hashkv", "-"], {}, out)[0].decode() == ctl("hashkv", "converted")


def test_snapshot_format_etcd_makes_the_server_stream_a_restorable_etcd_snapshot() -> None:
    with running(PYKVD, ["--snapshot-format=etcd"]) as server, Client(server.endpoint) as client:
        for number in range(30):
            client.put(f"key{number % 20}", bytes(100_000))
        # A download that is given up leaves nothing behind either.
        with client.maintenance.snapshot() as abandoned:
            next(abandoned)
        Path("saved").write_bytes(b"".join(client.maintenance.snapshot()))
        assert not list((server.data / "member").glob("snapshot-*"))
        expected = client.maintenance.hash_kv().hash
    check(Path("saved").read_bytes()[:-32])
    ctl("snapshot", "restore", "saved", "--data-dir=new")
    assert ctl("hashkv", "new/member/snap/db") == f"{expected}, 31, -1\n"


def test_verify_of_a_truncated_snapshot_advises_a_new_snapshot_not_member_removal(
    plain: Path,
) -> None:
    Path("file").write_bytes(plain.read_bytes()[:-33])
    said, _, status = run_cli(["snapshot", "verify", "file"], {})
    assert status == 1
    assert "way out: take another snapshot" in str(said)
    assert "member remove" not in str(said)


def test_snapshot_convert_and_salvage_write_files_readable_only_by_their_owner(plain: Path) -> None:
    ctl("snapshot", "convert", plain, "converted")
    ctl("snapshot", "salvage", "converted" if is_etcd(plain) else plain, "salvaged")
    assert {Path(each).stat().st_mode & 0o777 for each in ("converted", "salvaged")} == {0o600}


def test_restore_with_replace_refuses_a_directory_with_another_programs_files(plain: Path) -> None:
    Path("project/member").mkdir(parents=True)
    Path("project/member/models.py").touch()
    said = ctl("snapshot", "restore", plain, "--data-dir=project", "--replace", fails=True)
    assert "holds another program's files" in said
    assert Path("project/member/models.py").exists()
