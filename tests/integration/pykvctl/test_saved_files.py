"""Files as editors on Windows save them give the same result as clean ones."""

import os
import subprocess
import sys
from io import BytesIO

import pytest

import pykvd
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams

TXN = 'create("k") = "0"\r\n\r\nput k café\r\n\r\n\r\n'


@pytest.fixture
def server(tmp_path):
    with pykvd.serve(pykvd.Config(bcrypt_cost=4), data_dir=tmp_path / "data", port=0) as server:
        yield server


def call(server, *words, stdin=b""):
    """The exit status and standard error of a command."""
    errors = BytesIO()
    streams = Streams(BytesIO(stdin), BytesIO(), errors)
    return run(words, streams, {"ETCDCTL_ENDPOINTS": server.endpoint}), errors.getvalue().decode()


def test_txn_reads_a_file_with_a_byte_order_mark(server):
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


@pytest.mark.parametrize(
    "saved",
    [
        b"secret \n",
        b"\nsecret\n",
        b"secret\n# of root\n",
        b"secret\r\n\x1a",
        "sécret\n".encode("latin-1"),
        "secret\r\n".encode("utf-16-le"),
    ],
)
def test_a_password_file_with_what_its_user_would_not_type_leaves_auth_off(
    server, tmp_path, monkeypatch, saved
):
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "root.password"
    file.write_bytes(saved)
    status, errors = call(server, "auth", "init")
    assert (status, errors.startswith("Error: root.password ")) == (1, True)
    assert "cret" not in errors
    assert call(server, "get", "k") == (0, "")
    file.write_bytes("two wörds\n\n".encode())
    assert call(server, "auth", "init")[0] == 0
    assert call(server, "--user=root:two wörds", "get", "k") == (0, "")


@pytest.mark.parametrize(
    ("saved", "is_plain"), [(b"pw\n", True), (b"pw\r\n", False), (b"\xef\xbb\xbfpw", False)]
)
def test_auth_app_advises_cat_only_if_that_gives_the_password(
    server, tmp_path, monkeypatch, saved, is_plain
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.password").write_bytes(saved)
    output = BytesIO()
    streams = Streams(BytesIO(), output, BytesIO())
    assert run(["auth", "app", "shop", "s/"], streams, {"ETCDCTL_ENDPOINTS": server.endpoint}) == 0
    assert (b"$(cat " in output.getvalue()) == is_plain
    assert b"shop.password" in output.getvalue()


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_txn_names_utf_16_of_either_byte_order_as_the_fault(server, encoding):
    refusal = "Error: standard input is not UTF-8: save it as UTF-8\n"
    assert call(server, "txn", stdin=f"\ufeff{TXN}".encode(encoding)) == (1, refusal)
    assert server.client().get("k") is None


def test_txn_stores_a_utf_8_letter_in_an_ascii_locale(server):
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    command = [sys.executable, "-m", "pykvctl", f"--endpoints={server.endpoint}", "txn"]
    subprocess.run(command, input=TXN.encode(), env=os.environ | ascii_only, check=True)
    assert server.client().get_text("k") == "café"
