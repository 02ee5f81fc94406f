"""Who causes the load: slow requests, `pykvctl top --by`, `pykvctl slow`, the audit of writes."""

import base64
import json
import urllib.request

import pytest

import pykvd
from pykvd import Client
from tests.harness import PYKVD, running, wait_until
from tests.integration.metrics.busy import EVERY_REQUEST, busy
from tests.integration.pykvctl.runner import run_cli

SECRET = "a value that must not be shown"
ODD = "/odd/\x1b[2J\n<b>"
QUICK_LOGINS = "--bcrypt-cost=4"


def ctl(endpoint, *words):
    out, err, status = run_cli([f"--endpoints={endpoint}", *words], {})
    return out.decode(), err.decode(), status


def lines(server, message):
    return [line for line in server.log(slowness=True) if line["msg"] == message]


def turn_auth_on(server):
    for words in (
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add all",
        "role grant-permission all readwrite / --prefix",
        "user grant-role ann all",
        "auth enable",
    ):
        assert ctl(server.endpoint, *words.split())[2] == 0, words


def top(endpoint, by, until, *words):
    """Take samples until `until(rows by name)` holds; returns these rows."""
    for _ in range(200):
        out, err, _ = ctl(endpoint, "top", f"--by={by}", "--interval=200ms", "-w=json", *words)
        assert out, err
        rows = {row["name"]: row for row in json.loads(out)}
        if until(rows):
            return rows
    raise AssertionError(rows)


def test_the_slow_request_list_names_each_client_and_is_readable_only_by_root():
    with running(PYKVD, [QUICK_LOGINS, *EVERY_REQUEST]) as server:
        turn_auth_on(server)
        assert ctl(server.endpoint, "--user=ann:pw", "put", ODD, SECRET)[2] == 0
        assert ctl(server.endpoint, "--user=ann:pw", "get", "/odd/", "--prefix")[2] == 0
        assert ctl(server.endpoint, "--user=root:pw", "del", "/odd/", "--prefix")[2] == 0
        out, _, _ = ctl(server.endpoint, "--user=root:pw", "slow", "-w=json")
        put, read, delete = [each for each in json.loads(out) if "/odd" in each["request"]]
        assert [(each["method"], each["user"]) for each in (put, read, delete)] == [
            ("Put", "ann"),
            ("Range", "ann"),
            ("DeleteRange", "root"),
        ]
        assert read["request"] == 'key:"/odd/" range_end:"/odd0"'
        assert min(put["requestBytes"], read["responseBytes"]) > len(SECRET)
        assert len({each["client"] for each in (put, read, delete)}) == 3

        logged = [line for line in lines(server, "request stats") if "odd0" in str(line)]
        applied = [
            line for line in lines(server, "apply request took too long") if "odd0" in str(line)
        ]
        for found in (logged, applied):
            assert [(line["remote"], line["user"]) for line in found] == [
                (each["client"], each["user"]) for each in (read, delete)
            ]
        text = ctl(server.endpoint, "--user=root:pw", "slow")[0]
        assert "/odd/" in text
        for shown in (text, server.log_text()):
            assert not any(each in shown for each in ("\x1b", "\n<b>", SECRET))
        for words in (["slow"], ["top", "--by=user"]):
            _, err, status = ctl(server.endpoint, "--user=ann:pw", *words)
            assert status
            assert "permission denied" in err


def test_pykvctl_top_reports_request_load_grouped_by_user_and_by_key_prefix():
    with running(PYKVD, [QUICK_LOGINS]) as server:
        turn_auth_on(server)
        with (
            Client(server.endpoint, user="ann", password="pw") as ann,
            ann.watch("/seen/a/b"),
            busy(lambda: ann.put("/seen/a/b", bytes(10_000))),
        ):
            root = "--user=root:pw"
            row = top(
                server.endpoint,
                "user",
                lambda rows: rows.get("ann", {}).get("requestsPerSecond", 0) >= 25,
                root,
            )["ann"]
            assert row["watches"] == 1
            assert row["timeShare"] > 0
            # Each value comes in a Put and leaves in an event.
            assert 15_000 < row["bytesPerSecond"] / row["requestsPerSecond"] < 25_000
            top(server.endpoint, "prefix", lambda rows: "/seen/a/" in rows, root)
            top(server.endpoint, "prefix", lambda rows: "/seen/" in rows, root, "--depth=1")


def test_top_includes_other_members_load_and_slow_command_warns_of_a_stopped_member():
    with pykvd.serve_cluster(3) as cluster:
        asked, loaded, stopped = cluster.members
        with Client(loaded.endpoint) as client, busy(lambda: client.get("k")):
            rows = top(asked.endpoint, "prefix", lambda rows: "k" in rows)
        assert rows["k"]["members"] == [loaded.config.name]
        stopped.stop()
        _, err, status = ctl(asked.endpoint, "slow")
        assert (status, err) == (0, f"Warning: no answer from {stopped.config.name}\n")


@pytest.mark.parametrize(
    "words", ["top --by=key", "top --by=user --interval=2m", "top --by=prefix --depth=0", "slow x"]
)
def test_top_and_slow_refuse_bad_arguments_before_contacting_a_server(words):
    out, err, status = ctl("127.0.0.1:1", *words.split())
    assert (out, status) == ("", 128)
    assert err.startswith("Error: ")


def test_the_audit_log_records_each_key_change_with_user_and_address_but_no_value():
    with running(PYKVD, [QUICK_LOGINS, "--audit-log=writes"]) as server:
        turn_auth_on(server)
        with Client(server.endpoint, user="ann", password="pw") as ann:
            ann.put("/a", SECRET)
            ann.delete("/none")
            ann.put(ODD, SECRET)
        assert ctl(server.endpoint, "--user=root:pw", "del", "/", "--prefix")[2] == 0
        changes = lines(server, "key changed")
        assert [(c["action"], c["user"], c["key"], c["revision"]) for c in changes] == [
            ("put", "ann", "/a", 2),
            ("put", "ann", ODD, 3),
            ("delete", "root", "/a", 4),
            ("delete", "root", ODD, 4),
        ]
        assert changes[0]["peer"].startswith("127.0.0.1:")
        assert changes[0]["peer"] == changes[1]["peer"] != changes[2]["peer"]
        assert SECRET not in server.log_text()


def test_gateway_and_v2_requests_appear_in_the_audit_and_slow_request_logs():
    with running(PYKVD, ["--audit-log=writes", "--enable-v2", *EVERY_REQUEST]) as server:
        body = json.dumps({"key": base64.b64encode(b"/json").decode()}).encode()
        urllib.request.urlopen(f"{server.url}/v3/kv/put", body).close()
        v2 = urllib.request.Request(f"{server.url}/v2/keys/old", b"value=1", method="PUT")
        urllib.request.urlopen(v2).close()
        changes = [each for each in lines(server, "key changed") if each["peer"]]
        assert [(each["method"], each["key"]) for each in changes] == [
            ("put", "/json"),
            ("v2", "/old"),
        ]
        wait_until(lambda: "v2 PUT" in str(lines(server, "request stats")), "the last line")
        slow = {each["remote"]: each["response type"] for each in lines(server, "request stats")}
        assert [slow[each["peer"]] for each in changes] == ["Put", "v2 PUT"]


def test_v2_ttl_expiries_are_audit_logged_under_a_reserved_user_name_for_the_server():
    with running(PYKVD, ["--audit-log=writes", "--enable-v2"]) as server:
        v2 = urllib.request.Request(f"{server.url}/v2/keys/a", b"value=1&ttl=1", method="PUT")
        urllib.request.urlopen(v2).close()
        with busy(lambda: urllib.request.urlopen(v2).close()):
            rows = top(server.endpoint, "user", lambda rows: "(server)" in rows)
        assert "root" not in rows
        changes = lines(server, "key changed")
        assert {(each["method"], each["user"]) for each in changes} == {
            ("v2", ""),
            ("txn", "(server)"),
            ("lease_revoke", "(server)"),
        }
        _, err, status = ctl(server.endpoint, "user", "add", "(server):pw")
        assert status
        assert "stands for the server itself" in err
