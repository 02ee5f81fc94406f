"""An S3 server on loopback that counts what a provider would bill."""

import re
import threading
from bisect import bisect_right, insort
from collections import Counter
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from math import inf
from urllib.parse import parse_qsl, unquote, urlsplit

PLACE, PREFIX = "s3://bucket/a", "a/"
PAGE = 1000


class Bucket(HTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects = {}
        self._keys = []
        self.refuses_deletions = False
        #: The most bytes of all objects, and the status and error code of an upload beyond them.
        self.quota, self.refusal = inf, (403, "QuotaExceeded")
        #: Requests by kind, `whole` listings, listed `names`, and object bytes `up` and `down`.
        self.bill = Counter()

    @property
    def size(self):
        return sum(map(len, self.objects.values()))

    def sorted_keys(self):
        """Sorting a week for each request would take most of a test's time."""
        if len(self._keys) != len(self.objects):
            self._keys = sorted(self.objects)
        return self._keys

    def handle_error(self, *_):
        """Clients hang up once they have the beginning of an object."""


class _Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    @property
    def _key(self):
        return unquote(urlsplit(self.path).path).removeprefix("/bucket/")

    def _body(self):
        return self.rfile.read(int(self.headers["Content-Length"]))

    def _answer(self, status, body=b"", **billed):
        self.server.bill.update(billed)
        self.send_response(status)
        for header in ("Content-Length", len(body)), ("ETag", '"1"'), ("Connection", "close"):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        if query := dict(parse_qsl(urlsplit(self.path).query)):
            self._list(query["prefix"], query.get("start-after"), query.get("continuation-token"))
        else:
            data = self.server.objects.get(self._key, b"")
            self._answer(200 if data else 404, data, GET=1, down=len(data))

    def _list(self, prefix, after, token):
        objects = self.server.objects
        keys = self.server.sorted_keys()
        first = bisect_right(keys, token or after)
        keys = [each for each in keys[first : first + PAGE + 1] if each.startswith(prefix)]
        rows = [
            f"<Contents><Key>{each}</Key><Size>{len(objects[each])}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for each in keys[:PAGE]
        ]
        more = f"<NextContinuationToken>{keys[-2]}</NextContinuationToken>" if keys[PAGE:] else ""
        body = f"<ListBucketResult>{''.join(rows)}{more}</ListBucketResult>".encode()
        self._answer(200, body, LIST=1, names=len(rows), whole=int(prefix == PREFIX and not token))

    def do_PUT(self):
        bucket, data = self.server, self._body()
        if bucket.quota < inf and bucket.size + len(data) > bucket.quota:
            status, code = bucket.refusal
            self._answer(status, f"<Error><Code>{code}</Code></Error>".encode(), refused=1)
            return
        insort(bucket.sorted_keys(), self._key)
        bucket.objects[self._key] = data
        self._answer(200, PUT=1, up=len(data))

    def do_POST(self):
        keys = re.findall("<Key>(.*?)</Key>", self._body().decode())
        if self.server.refuses_deletions:
            self._answer(403, b"<Error><Code>AccessDenied</Code></Error>", DELETE=1)
            return
        for key in keys:
            self.server.objects.pop(key, None)
        rows = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self._answer(200, f"<DeleteResult>{rows}</DeleteResult>".encode(), DELETE=1)


@contextmanager
def serving(monkeypatch):
    """A bucket, and the variables that lead PLACE to it."""
    with Bucket() as bucket:
        url = f"http://127.0.0.1:{bucket.server_port}"
        variables = {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy", "REGION": "us-east-1"}
        for name, value in (variables | {"ENDPOINT_URL": url, "METADATA_ENDPOINT": url}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        threading.Thread(target=bucket.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield bucket
        finally:
            bucket.shutdown()
