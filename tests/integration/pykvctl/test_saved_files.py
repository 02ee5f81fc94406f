"""Files as editors on Windows save them give the same result as clean ones."""

from io import BytesIO

import pytest

import pykvd
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams

TXN = 'create("k") = "0"\r\n\r\nput k café\r\n\r\n\r\n'


@pytest.fixture
def server(tmp_path):
    with pykvd.serve(pykvd.Config(bcrypt_cost=4), data_dir=tmp_path / "data") as server:
        yield server


def call(server, *words, stdin=b""):
    """The exit status and standard error of a command."""
    errors = BytesIO()
    streams = Streams(BytesIO(stdin), BytesIO(), errors)
    return run(words, streams, {"ETCDCTL_ENDPOINTS": server.endpoint}), errors.getvalue().decode()


def test_txn_reads_a_file_with_a_byte_order_mark_and_names_utf_16_as_the_fault(server):
    refusal = "Error: standard input is not UTF-8: save it as UTF-8\n"
    assert call(server, "txn", stdin=TXN.encode("utf-16")) == (1, refusal)
    assert server.client().get("k") is None
    assert call(server, "txn", stdin=TXN.encode("utf-8-sig")) == (0, "")
    assert server.client().get_text("k") == "café"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_password_that_was_typed_into_roots_file_logs_in(
    server, tmp_path, monkeypatch, encoding
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "root.password").write_bytes("sécret\r\n".encode(encoding))
    assert call(server, "auth", "init")[0] == 0
    assert call(server, "get", "k")[0] != 0
    assert call(server, "--user=root:sécret", "get", "k") == (0, "")


def test_a_password_from_a_file_with_a_byte_order_mark_is_stored_without_it(server):
    saved = "secret\r\n".encode("utf-8-sig")
    assert call(server, "user", "add", "root", "--interactive=false", stdin=saved)[0] == 0
    assert call(server, "auth", "enable")[0] == 0
    assert call(server, "--user=root:secret", "get", "k") == (0, "")
