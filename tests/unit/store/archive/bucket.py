"""An object store on this machine that stalls, is slow, refuses, and may lack batches."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from pykvd.store.archive import object_store

#: A slow transfer has this many pieces.
PIECES = 10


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
        #: The pause after each piece of an upload or a download; None for an upload that hangs.
        self.pause_seconds: float | None = 0.0
        #: The status and error code for every batch of deletions, and for every single one.
        self.batch_error: tuple[int, str] | None = None
        self.delete_error: tuple[int, str] | None = None
        #: The same for every download.
        self.download_error: tuple[int, str] | None = None
        #: The error codes of single keys within the answer to a batch.
        self.key_errors: dict[str, str] = {}
        self.deletion_requests: list[str] = []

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
        headers["Last-Modified"] = "Thu, 01 Jan 2026 00:00:00 GMT"
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        body = body[:sent]
        size = len(body) // PIECES + 1
        for start in range(0, len(body), size):
            self.wfile.write(body[start : start + size])
            self.server.ended.wait(self.server.pause_seconds)

    def receive(self) -> bytes:
        length = int(self.headers["Content-Length"])
        data = b""
        for number in range(1, PIECES + 1):
            data += self.rfile.read(length * number // PIECES - len(data))
            self.server.ended.wait(self.server.pause_seconds)
        return data

    def refuse(self, status: int, code: str) -> None:
        text = f"<Error><Code>{code}</Code><Message>why</Message><Token>secret</Token></Error>"
        self.answer(status, b'<?xml version="1.0"?>\n' + text.encode())

    def do_GET(self) -> None:
        bucket, query = self.server, parse_qs(urlsplit(self.path).query)
        if bucket.refusal:
            self.refuse(403, bucket.refusal)
        elif "list-type" in query:
            self.answer(200, f"<ListBucketResult>{self.rows(query)}</ListBucketResult>".encode())
        elif bucket.download_error:
            self.refuse(*bucket.download_error)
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
        data = self.receive()
        has_checksum = "x-amz-checksum-sha256" in self.headers
        if self.server.checksums == ("unknown" if has_checksum else "required"):
            self.refuse(400, "NotImplemented" if has_checksum else "InvalidRequest")
        else:
            self.server.objects[self.key] = data
            self.answer(200, b"")

    def do_HEAD(self) -> None:
        data = self.server.objects.get(self.key)
        self.answer(404 if data is None else 200, data or b"", sent=0)

    def do_DELETE(self) -> None:
        bucket = self.server
        bucket.deletion_requests.append("single")
        if bucket.delete_error:
            self.refuse(*bucket.delete_error)
        elif self.key in bucket.locked:
            self.refuse(403, "AccessDenied")
        elif bucket.objects.pop(self.key, None) is None:
            self.refuse(404, "NoSuchKey")
        else:
            self.answer(204, b"")

    def do_POST(self) -> None:
        rows, body = "", self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.deletion_requests.append("batch")
        if self.server.batch_error:
            self.refuse(*self.server.batch_error)
            return
        if "comp=batch" in self.path:
            self.refuse_as_azure(body.count("DELETE "))
            return
        for key in re.findall("<Key>(.*?)</Key>", body):
            code = "AccessDenied" if key in self.server.locked else self.server.key_errors.get(key)
            if code:
                rows += f"<Error><Key>{key}</Key><Code>{code}</Code><Message/></Error>"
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


@contextmanager
def serving(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    """A bucket to which the variables of all three providers lead."""
    with Bucket() as server:
        url = f"http://127.0.0.1:{server.server_port}"
        variables = {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy", "REGION": "us-east-1"}
        for name, value in (variables | {"ENDPOINT_URL": url, "METADATA_ENDPOINT": url}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        for name in ("GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"):
            monkeypatch.setenv(name, url.removeprefix("http://"))
        for name, value in {"BASE_URL": url, "BEARER_TOKEN": "dummy"}.items():
            monkeypatch.setenv(f"GOOGLE_{name}", value)
        variables = {"ACCOUNT_NAME": "dummy", "ACCOUNT_KEY": "a2V5", "ENDPOINT": url}
        for name, value in variables.items():
            monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
        # The library's own retries would hide ours.
        monkeypatch.setattr(object_store, "RETRY_TIMEOUT", timedelta(0))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.ended.set()
        server.shutdown()
