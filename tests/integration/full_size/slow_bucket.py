"""An S3 server for gigabytes: it keeps them on the disk, and takes uploads slowly."""

import mmap
import tempfile
import threading
import time
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

from tests.unit.store.archive.bucket import Bucket, Handler


class SlowBucket(Bucket):
    """All uploads share `rate` bytes a second."""

    def __init__(self, folder, rate):
        super().__init__()
        self.RequestHandlerClass = SlowHandler
        self.folder, self.rate, self.sends = folder, rate, None
        self.link = threading.Lock()
        self.uploads = {}

    def stored(self, parts):
        with tempfile.TemporaryFile(dir=self.folder) as file:
            file.writelines(parts)
            file.flush()
            return memoryview(mmap.mmap(file.fileno(), 0)) if file.tell() else b""


class SlowHandler(Handler):
    @property
    def query(self):
        return dict(parse_qsl(urlsplit(self.path).query, keep_blank_values=True))

    def rows(self, query):
        if "delimiter" in query:
            return super().rows(query)
        return "".join(
            f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key, data in sorted(self.server.objects.copy().items())
            if key.startswith(query["prefix"][0]) and key > self.query.get("start-after", "")
        )

    def do_PUT(self):
        bucket, size = self.server, int(self.headers["Content-Length"])
        data = bucket.stored([self.rfile.read(size)])
        if len(data) < size:
            return
        with bucket.link:
            time.sleep(size / bucket.rate)
        if upload := self.query.get("uploadId"):
            bucket.uploads[upload][int(self.query["partNumber"])] = data
        else:
            bucket.objects[self.key] = data
        self.answer(200, b"")

    def do_POST(self):
        bucket = self.server
        if "uploads" in self.query:
            bucket.uploads[upload := uuid4().hex] = {}
            self.answer(200, f"<Result><UploadId>{upload}</UploadId></Result>".encode())
        elif upload := self.query.get("uploadId"):
            self.rfile.read(int(self.headers["Content-Length"]))
            parts = bucket.uploads.pop(upload)
            bucket.objects[self.key] = bucket.stored(parts[each] for each in sorted(parts))
            self.answer(200, b"<Result><ETag>1</ETag></Result>")
        else:
            super().do_POST()

    def do_DELETE(self):
        self.server.uploads.pop(self.query["uploadId"], None)
        self.answer(204, b"")
