"""Status 10 says that the store has answered no, and nothing else does."""

import json
import shlex
from uuid import uuid4

import pytest

import pykvd
from tests.harness import PYKVD, free_port
from tests.integration.pykvctl.relay import relayed
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty

NO = (b"", b"", 10)


@pytest.fixture
def url(server):
    return f"pykvd://{server.endpoint}?timeout=60&namespace=/{uuid4().hex}/"


@pytest.fixture
def db(url):
    with pykvd.connect(url) as client:
        yield client


@pytest.fixture
def ctl(url):
    return lambda line, stdin=b"", **env: run_cli([f"--url={url}", *shlex.split(line)], env, stdin)


def test_raw_prints_the_exact_bytes_and_tells_an_empty_value_from_a_missing_key(db, ctl):
    db.put_many({"bytes": b"\0\xff\n\n", "empty": ""})
    assert ctl("get --raw bytes") == (b"\0\xff\n\n", b"", 0)
    assert ctl("get --raw bytes", ETCDCTL_WRITE_OUT="json", ETCDCTL_HEX="1")[0] == b"\0\xff\n\n"
    assert ctl("get --raw empty") == (b"", b"", 0)
    assert ctl("get --raw missing") == NO


def test_if_absent_writes_once(db, ctl):
    assert ctl("put --if-absent --ttl=600 k ''") == (b"OK\n", b"", 0)
    assert ctl("put --if-absent k second") == NO
    assert ctl("put --if-absent --ttl=5 k third") == NO
    assert db.get("k").value == b""
    assert 5 < db.ttl("k") <= 600


def test_if_value_keeps_the_ttl_unless_another_is_given(db, ctl):
    db.put("k", "a", ttl=600)
    assert ctl("put --if-value=b k c") == NO
    assert ctl("put --if-value=a --prev-kv k", b"b") == (b"OK\nk\na\n", b"", 0)
    assert db.ttl("k") <= 600
    assert ctl("put --if-value=b --ttl=6000 k c")[2] == 0
    assert 600 < db.ttl("k") <= 6000


def test_an_empty_condition_matches_an_empty_value_and_never_a_missing_key(db, ctl):
    assert ctl("put --if-value= k v") == ctl("del --if-value= k") == NO
    db.put("k", "")
    assert ctl("put --if-value= k v")[2] == 0
    assert ctl("put --if-value= k w") == ctl("del --if-value= k") == NO
    assert ctl("del --if-value=v k") == (b"1\n", b"", 0)
    assert db.get("k") is None


def test_a_conditional_write_has_the_header_of_a_plain_one(db, ctl):
    header = json.loads(ctl("put --if-absent k v -w json")[0])["header"]
    assert header["revision"] == db.get("k").mod_revision
    assert header.keys() == json.loads(ctl("put k v -w json")[0])["header"].keys()


def test_a_value_that_differs_only_by_its_line_end_gets_a_warning(db, ctl):
    db.put("k", "a\n")
    for line in ("put --if-value=a k b", "del --if-value=a k"):
        _, err, status = ctl(line)
        assert (status, b"only by a final line end" in err) == (10, True)


def test_only_a_terminal_gets_the_reason(url):
    shown = on_pty([f"--url={url}", "get", "--raw", "k"], {}, 10)
    assert shown == b"hint: the key does not exist\r\n"


def test_txn_gives_10_for_a_false_compare_only_on_request(db, ctl):
    text = b'mod("k") > "0"\n\n\nput k 1\n\n'
    assert ctl("txn --exit-code", text) == (b"FAILURE\n\nOK\n", b"", 10)
    assert ctl("txn --exit-code", text) == (b"SUCCESS\n", b"", 0)
    db.delete("k")
    assert ctl("txn", text)[2] == 0


def test_a_dry_run_of_import_gives_10_for_drift_only_on_request(db, ctl):
    file = b'{"app/a": "1"}'
    check = "import - app/ --dry-run --exit-code"
    assert ctl(check, file)[1:] == (b"", 10)
    assert ctl("import - app/ --dry-run", file)[2] == 0
    db.put_many({"app/a": "1", "app/surplus": "1"})
    assert ctl(check, file)[2] == 0
    assert ctl(f"{check} --prune -w json", file)[2] == 10
    assert ctl(check, b'{"app/a": "2", ')[2] == 3


@pytest.mark.parametrize(
    "request_line",
    ["put --if-absent k v", "put --if-value= k v", "del --if-value=v k", "get --raw k"],
)
def test_a_line_of_txn_refuses_the_flags_for_branching(db, ctl, request_line):
    _, err, status = ctl("txn", f"\nput other v\n{request_line}\n\n\n".encode())
    assert (status, b"cannot be part of a transaction" in err) == (3, True)
    assert db.count("", prefix=True) == 0


@pytest.mark.parametrize(
    "line",
    [
        "get --raw a b",
        "get --raw a --prefix",
        "get --raw a --from-key",
        "get --raw a --keys-only",
        "get --raw a --count-only",
        "get --raw a -w json",
        "get --raw a --hex",
        "put --if-absent --if-value= k v",
        "put --if-absent --ignore-value k",
        "put --if-absent --ignore-lease k v",
        "put --if-value two words k v",
        "put --if-absent k",
        "del --if-value=v a z",
        "import - --exit-code",
        "del --if-value=v k --prefix",
    ],
)
def test_a_usage_mistake_is_no_answer_and_changes_nothing(db, ctl, line):
    revision = db.put("k", "v").revision
    assert ctl(line)[2] == 128
    assert [each.mod_revision for each in db.range("", prefix=True)] == [revision]


@pytest.mark.parametrize("line", ["get --raw k", "put --if-absent k v", "del --if-value=v k"])
def test_an_outage_is_no_answer(line):
    flags = [f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=20ms"]
    assert run_cli([*flags, *line.split()], {})[2] == 1


@pytest.mark.parametrize("line", ["put --if-value=old {} new", "del --if-value=old {}"])
def test_a_lost_answer_is_never_a_no(server, line):
    key = uuid4().hex
    lost = []

    def lose_the_first_answer(data):
        if key.encode() in data and not lost:
            lost.append(data)
            raise ConnectionResetError
        return data

    with pykvd.Client(server.endpoint, timeout=60) as db:
        db.put(key, "old")
        with relayed(server, lose_the_first_answer) as endpoint:
            flags = [f"--endpoints={endpoint}", "--command-timeout=60s", "--prev-kv"]
            status = run_cli([*line.format(key).split(), *flags], {})[2]
    assert lost
    assert status == (0 if server.kind is PYKVD else 1)
