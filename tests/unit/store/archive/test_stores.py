"""Directories that others share, and an S3 server that stalls, refuses and has foreign keys."""

import os
import re
import ssl
import stat
import threading
from collections.abc import Iterator
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

import pykvd.backup
from pykvd.store.archive import ArchiveError, MissingError, StoreError, object_store
from pykvd.store.archive.objects import open_store
from pykvd.store.archive.stores import UNREADABLE, DirectoryStore
from tests.harness.certificates import CertificateAuthority

HISTORY = "2-0000000000000001-0000000a"
OBJECT = f"{HISTORY}/01"
URL = "s3://bucket/c"


@pytest.mark.parametrize(
    ("root", "directory", "file"),
    [(0o755, 0o700, 0o600), (0o2770, 0o2770, 0o640), (0o777, 0o777, 0o644)],
    ids=["private", "a group", "everyone"],
)
def test_users_that_may_write_the_place_may_use_it(
    tmp_path: Path, root: int, directory: int, file: int
) -> None:
    tmp_path.chmod(root)
    DirectoryStore(tmp_path).write(OBJECT, [b"x"])
    modes = [stat.S_IMODE((tmp_path / each).stat().st_mode) for each in (HISTORY, OBJECT)]
    assert modes == [directory, file]


def test_directories_that_cannot_be_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests may run as root, who can read everything."""
    store, other, scandir = DirectoryStore(tmp_path), "1-0000000000000001-0000000b", os.scandir
    store.write(OBJECT, [b"x"])

    def refusing(path: Path) -> object:
        if Path(path).name in ("lost+found", other):
            raise PermissionError(13, "Permission denied")
        return scandir(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refusing)
        (tmp_path / "lost+found").mkdir()
        assert list(store.list()) == [(OBJECT, 1)]
        (tmp_path / other).mkdir()
        assert dict(store.list()) == {OBJECT: 1, f"{other}/": UNREADABLE}
        with pytest.raises(ArchiveError, match=f"{other}: permission denied"):
            pykvd.backup.list(str(tmp_path))


class Bucket(ThreadingHTTPServer):
    """Just enough of S3."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, bytes] = {}
        self.locked: set[str] = set()
        self.refusal = ""
        #: Bytes of a download after which it stalls, or the connection is closed.
        self.sends = 1 << 30
        self.stalls = False
        self.ended = threading.Event()
        self.ranges: list[int] = []
        self.checksums = "optional"

    def handle_error(self, *_: object) -> None:
        """Clients hang up."""


class Handler(BaseHTTPRequestHandler):
    server: Bucket

    def log_message(self, *_: object) -> None:
        pass

    @property
    def key(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix("/bucket/")

    def answer(self, status: int, body: bytes, sent: int | None = None, **more: str) -> None:
        self.send_response(status)
        headers = {"Content-Length": str(len(body)), "ETag": '"1"', "Connection": "close", **more}
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body[:sent])

    def refuse(self, status: int, code: str) -> None:
        text = f"<Error><Code>{code}</Code><Message>why</Message><Token>secret</Token></Error>"
        self.answer(status, b'<?xml version="1.0"?>\n' + text.encode())

    def do_GET(self) -> None:
        bucket, query = self.server, parse_qs(urlsplit(self.path).query)
        if bucket.refusal:
            self.refuse(403, bucket.refusal)
        elif "list-type" in query:
            self.answer(200, f"<ListBucketResult>{self.rows(query)}</ListBucketResult>".encode())
        elif self.key not in bucket.objects:
            self.refuse(404, "NoSuchKey")
        else:
            data = bucket.objects[self.key]
            first = int(self.headers.get("Range", "bytes=0-")[6:-1])
            bucket.ranges.append(first)
            part = f"bytes {first}-{len(data) - 1}/{len(data)}"
            self.answer(206 if first else 200, data[first:], bucket.sends, Content_Range=part)
            if bucket.stalls:
                bucket.ended.wait()

    def rows(self, query: dict[str, list[str]]) -> str:
        prefix, after = query["prefix"][0], query.get("start-after", [""])[0]
        keys = sorted(key for key in self.server.objects if key.startswith(prefix) and key > after)
        if "delimiter" in query:
            folders = sorted({key[: key.index("/", len(prefix)) + 1] for key in keys})
            return "".join(
                f"<CommonPrefixes><Prefix>{e}</Prefix></CommonPrefixes>" for e in folders
            )
        rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        return "".join(f"<Contents><Key>{key}</Key>{rest}</Contents>" for key in keys)

    def do_PUT(self) -> None:
        data = self.rfile.read(int(self.headers["Content-Length"]))
        has_checksum = "x-amz-checksum-sha256" in self.headers
        if self.server.checksums == ("unknown" if has_checksum else "required"):
            self.refuse(400, "NotImplemented" if has_checksum else "InvalidRequest")
        else:
            self.server.objects[self.key] = data
            self.answer(200, b"")

    def do_POST(self) -> None:
        rows, body = "", self.rfile.read(int(self.headers["Content-Length"])).decode()
        if "comp=batch" in self.path:
            self.refuse_as_azure(body.count("DELETE "))
            return
        for key in re.findall("<Key>(.*?)</Key>", body):
            if key in self.server.locked:
                rows += f"<Error><Key>{key}</Key><Code>AccessDenied</Code><Message/></Error>"
            else:
                self.server.objects.pop(key, None)
                rows += f"<Deleted><Key>{key}</Key></Deleted>"
        self.answer(200, f"<DeleteResult>{rows}</DeleteResult>".encode())

    def refuse_as_azure(self, count: int) -> None:
        part = (
            "--b\r\nContent-Type: application/http\r\nContent-ID: {}\r\n\r\nHTTP/1.1 {}\r\n\r\n\r\n"
        )
        body = "".join(part.format(number, self.server.refusal) for number in range(count))
        self.answer(202, f"{body}--b--\r\n".encode(), Content_Type="multipart/mixed; boundary=b")


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    with Bucket() as server:
        url = f"http://127.0.0.1:{server.server_port}"
        variables = {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy", "REGION": "us-east-1"}
        for name, value in (variables | {"ENDPOINT_URL": url, "METADATA_ENDPOINT": url}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        # The library's own retries would hide ours.
        monkeypatch.setattr(object_store, "RETRY_TIMEOUT", timedelta(0))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.ended.set()
        server.shutdown()


@pytest.mark.parametrize("stalls", [False, True], ids=["dropped", "stalled"])
def test_a_download_is_resumed_as_long_as_it_makes_progress(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, stalls: bool
) -> None:
    monkeypatch.setattr(object_store, "RESUME_PAUSES_S", (0.0,) * 5)
    monkeypatch.setattr(object_store, "RECEIVED_BYTES", 1)
    monkeypatch.setenv("AWS_READ_TIMEOUT", "2s")
    data = bucket.objects[f"c/{OBJECT}"] = os.urandom(20_000)
    bucket.sends, bucket.stalls = 10_000 if stalls else 2000, stalls
    assert b"".join(open_store(URL).read(OBJECT)) == data
    assert bucket.ranges == sorted(bucket.ranges)
    assert bucket.ranges[-1] >= 10_000
    bucket.sends, bucket.stalls = 0, False
    with pytest.raises(StoreError, match=f"read {OBJECT} of {URL}"):
        b"".join(open_store(URL).read(OBJECT))
    with pytest.raises(MissingError):
        b"".join(open_store(URL).read("gone"))


@pytest.mark.parametrize("foreign", ["c//x", "c/logs//x", "c/0//x", f"c/{HISTORY}//x"])
def test_a_foreign_key_does_not_fail_the_listing(bucket: Bucket, foreign: str) -> None:
    bucket.objects = {foreign: b"x", f"c/{OBJECT}": b"x"}
    assert list(open_store(URL).list()) == [(OBJECT, 1)]
    assert list(open_store(URL).list(HISTORY, "02")) == []


def test_a_bucket_with_object_lock(bucket: Bucket) -> None:
    bucket.checksums = "required"
    store, paths = open_store(URL), [f"{HISTORY}/{number}" for number in range(3)]
    for path in paths:
        store.write(path, [b"x"])
    bucket.locked = {f"c/{paths[1]}"}
    assert store.delete(paths) == [paths[1]]
    assert bucket.objects.keys() == bucket.locked


@pytest.mark.parametrize(
    "refusal",
    [
        "409 This operation is not permitted as the blob is immutable due to a policy.",
        "403 This request is not authorized to perform this operation using this permission.",
        "412 There is currently a lease on the blob and no lease ID was specified in the request.",
    ],
)
def test_deletions_that_azure_refuses_count_as_locked(bucket, monkeypatch, refusal):
    url = f"http://127.0.0.1:{bucket.server_port}"
    for name, value in {"ACCOUNT_NAME": "dummy", "ACCOUNT_KEY": "a2V5", "ENDPOINT": url}.items():
        monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
    bucket.refusal, store = refusal, open_store("az://box/a")
    assert store.delete(["1", "2"]) == ["1", "2"]
    bucket.refusal = "500 Internal Error"
    with pytest.raises(StoreError, match="Internal Error"):
        store.delete(["1", "2"])


def test_a_store_without_checksums_gets_none_at_the_next_attempt(bucket: Bucket) -> None:
    bucket.checksums = "unknown"
    store = open_store(URL)
    with pytest.raises(StoreError, match="NotImplemented"):
        store.write(OBJECT, [b"x"])
    assert store.write(OBJECT, [b"x"]) == 1


@pytest.mark.parametrize("code", ["SignatureDoesNotMatch", "ExpiredToken"])
def test_an_error_has_its_reason_and_no_token(bucket: Bucket, code: str) -> None:
    bucket.refusal = code
    with pytest.raises(StoreError, match=f"{code}: why$") as caught:
        list(open_store(URL).list())
    assert "secret" not in str(caught.value)


def test_a_private_ca(bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = CertificateAuthority(tmp_path)
    pair, context = authority.issue("store"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    accept = bucket.get_request

    def with_tls() -> tuple[object, object]:
        connection, address = accept()
        return context.wrap_socket(connection, server_side=True), address

    bucket.get_request = with_tls
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{bucket.server_port}")
    with pytest.raises(StoreError, match=r"unknown CA.*AWS_CA_BUNDLE"):
        list(open_store(URL).list())
    monkeypatch.setenv("AWS_CA_BUNDLE", str(authority.file))
    assert list(open_store(URL).list()) == []
    monkeypatch.setenv("AWS_CA_BUNDLE", str(pair.key))
    with pytest.raises(ArchiveError, match="has no certificate"):
        open_store(URL)


@pytest.mark.parametrize("below", ["", "pykvd"])
def test_nothing_is_written_to_a_bare_mount_point(tmp_path, monkeypatch, below):
    share, fstab, mounts = tmp_path / "the share", tmp_path / "fstab", tmp_path / "mounts"
    share.mkdir()
    line = f"server:/backups {tmp_path}/the\\040share/ nfs nofail 0 0\n"
    fstab.write_text(f"#old {tmp_path} nfs\n\n/dev/a / ext4\n/dev/b none swap\n{line}")
    mounts.write_text("proc /proc proc rw 0 0\n")
    monkeypatch.setattr("pykvd.store.archive.stores.FSTAB", fstab)
    monkeypatch.setattr("pykvd.store.archive.stores.MOUNTS", mounts)
    store = DirectoryStore(share / below)
    for call in (lambda: store.write("a/b", [b"x"]), lambda: list(store.list())):
        with pytest.raises(StoreError, match="the share is not mounted"):
            call()
    assert not list(share.iterdir())
    assert DirectoryStore(tmp_path / "the share 2").write("a/b", [b"x"]) == 1
    mounts.write_text(line)
    assert store.write("a/b", [b"x"]) == 1


@pytest.mark.parametrize(
    ("name", "value", "said"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:{}", "AWS_ENDPOINT_URL must begin with http://"),
        ("AWS_ENDPOINT_URL", '"http://127.0.0.1:{}"', "AWS_ENDPOINT_URL must begin with http://"),
        (
            "AWS_ENDPOINT_URL",
            "http://127.0.0.1:{}\r",
            "AWS_ENDPOINT_URL contains a space or a line",
        ),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{}999", "InvalidPort; check the AWS_ variables"),
        ("AWS_ACCESS_KEY_ID", "secret\n", "AWS_ACCESS_KEY_ID contains"),
        ("AWS_SESSION_TOKEN", "secret\n", "AWS_SESSION_TOKEN contains"),
    ],
)
def test_a_variable_that_makes_the_library_panic(bucket, monkeypatch, capfd, name, value, said):
    monkeypatch.setenv(name, value.format(bucket.server_port))
    for call in (
        lambda store: list(store.list()),
        lambda store: list(store.read(OBJECT)),
        lambda store: store.write(OBJECT, [b"x"]),
        lambda store: store.delete([OBJECT]),
    ):
        with pytest.raises(StoreError, match=said) as caught:
            call(store := open_store(URL))
        assert "secret" not in str(caught.value) + capfd.readouterr().err
        if said.startswith(name):  # a mistake that is known causes no second panic
            with pytest.raises(StoreError, match=said):
                call(store)
            assert not capfd.readouterr().err
