"""`az://` against Azurite, and `gs://` against SeaweedFS, which understands Google's XML API."""

import base64
import hmac
import json
import os
import shutil
import subprocess
import threading
from contextlib import closing
from email.utils import formatdate
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import pykvd
import pykvd.backup
from pykvd.store.archive.object_store import PART_BYTES
from pykvd.store.archive.objects import open_store
from tests.harness import wait_until
from tests.harness.ports import free_port
from tests.integration.backup.seaweedfs import WEED, seaweedfs

AZURITE = shutil.which("azurite-blob")
pytestmark = pytest.mark.long


def has_created(port, path, headers):
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        try:
            connection.request("PUT", path, headers=headers)
            with connection.getresponse() as response:
                return response.status in (200, 201)
        except OSError:
            return False


@pytest.fixture
def azure(tmp_path, monkeypatch):
    port, key = free_port(), base64.b64encode(b"dummy").decode()
    url = f"http://127.0.0.1:{port}/dummy"
    for name, value in {"ACCOUNT_NAME": "dummy", "ACCOUNT_KEY": key, "ENDPOINT": url}.items():
        monkeypatch.setenv(f"AZURE_STORAGE_{name}", value)
    monkeypatch.setenv("AZURITE_ACCOUNTS", f"dummy:{key}")
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    lines = ["PUT", *[""] * 11, *map(":".join, headers.items())]
    signed = "\n".join([*lines, "/dummy/dummy/backups", "restype:container"])
    signature = base64.b64encode(hmac.digest(b"dummy", signed.encode(), "sha256")).decode()
    headers["Authorization"] = f"SharedKey dummy:{signature}"
    command = [AZURITE, "--blobHost=127.0.0.1", f"--blobPort={port}", "--disableTelemetry"]
    with subprocess.Popen([*command, "--silent"], cwd=tmp_path) as server:
        try:
            path = "/dummy/backups?restype=container"
            wait_until(lambda: has_created(port, path, headers), "Azurite", 120, pause=0.2)
            yield "az://backups/cluster"
        finally:
            server.kill()


class Relay(BaseHTTPRequestHandler):
    """Drops the empty bearer token of an account without OAuth, which SeaweedFS refuses."""

    def log_message(self, *_):
        pass

    def relay(self):
        del self.headers["Authorization"]
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with closing(HTTPConnection("127.0.0.1", self.server.target, timeout=60)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            body = response.read()
        del response.headers["Transfer-Encoding"]
        self.send_response_only(response.status)
        for header in response.headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = relay


@pytest.fixture
def google(tmp_path, monkeypatch):
    # Without `disable_oauth`, the library would ask Google for a token.
    account = {"disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
    (file := tmp_path / "account.json").write_text(json.dumps(account))
    with (
        seaweedfs(tmp_path, {"name": "anonymous", "actions": ["Admin"]}) as port,
        ThreadingHTTPServer(("127.0.0.1", 0), Relay) as relay,
    ):
        wait_until(lambda: has_created(port, "/backups", {}), "SeaweedFS", 120, pause=0.2)
        relay.target, relay.handle_error = port, lambda *_: None  # clients hang up
        monkeypatch.setenv("GOOGLE_SERVICE_ACCOUNT", str(file))
        monkeypatch.setenv("GOOGLE_BASE_URL", f"http://127.0.0.1:{relay.server_port}")
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        yield "gs://backups/cluster"
        relay.shutdown()


@pytest.mark.skipif(not AZURITE, reason="azurite-blob is not installed")
def test_an_archive_works_on_azure_and_a_wrong_key_is_refused_unprinted(
    azure, tmp_path, monkeypatch
):
    check_life_of_an_archive(azure, tmp_path)
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", wrong := base64.b64encode(b"wrong").decode())
    with pytest.raises(pykvd.backup.StoreError, match="403") as caught:
        pykvd.backup.list(azure)
    assert wrong not in str(caught.value)


@pytest.mark.skipif(not WEED, reason="weed is not installed")
def test_an_archive_works_on_an_emulator_of_google_cloud_storage(google, tmp_path):
    check_life_of_an_archive(google, tmp_path)


def check_life_of_an_archive(place, home):
    """Upload in parts, continue after a restart, prune, restore, and begin a linked timeline."""

    def serving(name, **options):
        config = pykvd.Config(backup_to=place, backup_lag=0.2, **options)
        return pykvd.serve(config, data_dir=home / name, port=0)

    def large_snapshots():
        return {path for path, size in store.list() if "snapshot" in path and size > PART_BYTES}

    store = open_store(place)
    values = {f"key{number}": os.urandom(1 << 20) for number in range(PART_BYTES // (1 << 20) + 2)}
    with serving("one") as server, server.client() as client:
        for key, value in values.items():
            client.put(key, value)
    with serving("one", backup_every=2.0, backup_keep="1s") as server, server.client() as client:
        wait_until(large_snapshots, "a snapshot in parts", 120, pause=0.2)
        first = large_snapshots()
        wait_until(lambda: not first & large_snapshots(), "its pruning", 120, pause=0.2)
        client.auth.add_role("kept")
    assert pykvd.backup.restore(place, pykvd.backup.Target(data_dir=home / "two"), if_missing=True)
    with serving("two") as server, server.client() as client:
        assert {key: client.get(key).value for key in values} == values
        assert client.auth.roles() == ["kept"]
        revision = client.put("last", "1").revision
    found = pykvd.backup.verify(place)
    assert (found.revision, found.problems) == (revision, ())
    assert len({each.timeline for each in pykvd.backup.list(place)}) == 2
    assert not store.delete([*first, "never/there"])
