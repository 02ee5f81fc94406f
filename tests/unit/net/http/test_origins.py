"""Which web pages may call a server."""

import re
import shlex

import pytest

from pykvd import Config
from pykvd.net.http import Head
from pykvd.net.http.origins import LOGGED_MAX, Origins

BROWSER = {"user-agent": "Mozilla/5.0"}
SOCKET = {"upgrade": "websocket"}


def head(origin, host="db:2379", method="POST", more=BROWSER):
    return Head(method, "/", "/", "", {"origin": origin, "host": host, **more}, "1.1")


@pytest.mark.parametrize(
    ("origin", "host", "is_own"),
    [
        ("http://db:2379", "db:2379", True),
        ("http://localhost:9000", "localhost:9000", True),
        ("https://db", "DB:443", True),
        ("http://[::1]", "[::1]", True),
        ("http://db:8080", "db:2379", False),
        ("http://db", "db:2379", False),
        ("null", "db:2379", False),
        ("", "db:2379", False),
    ],
)
def test_by_default_only_the_servers_own_pages_may_write(origin, host, is_own):
    origins = Origins(Config().cors)
    assert (origins.refusal(head(origin, host)) is None) == is_own
    assert origins.headers(head(origin, host)) == ()


@pytest.mark.parametrize("origin", ["https://app.example", "http://[::1]:81", "app://.", "null"])
@pytest.mark.parametrize("allowed", [(), ("http://other:1",)])
def test_the_cors_value_that_a_refusal_names_admits_the_page_and_those_before(origin, allowed):
    advice = Origins(allowed).refusal(head(origin)).body.decode()
    (value,) = shlex.split(re.search(r"--cors (.*)", advice)[1])
    assert (value == "*") == (origin == "null")
    origins = Origins(Config(cors=value).cors)
    for each in (origin, *allowed):
        assert origins.refusal(head(each)) is None
        assert dict(origins.headers(head(each)))["Access-Control-Allow-Origin"] in {each, "*"}


@pytest.mark.parametrize(
    ("more", "is_refused"),
    [({}, False), (BROWSER, True), ({"user-agent": "kiosk", "accept-language": "en"}, True)],
)
def test_by_default_a_websocket_library_may_name_any_origin_and_a_browser_may_not(more, is_refused):
    refusal = Origins().refusal(head("http://localhost/", method="GET", more=SOCKET | more))
    assert (refusal is not None) == is_refused


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
def test_reads_and_preflights_of_another_origin_are_refused_with_the_advice(method):
    refusal = Origins().refusal(head("http://app:3000", method=method))
    assert (refusal.status, b"--cors http://app:3000" in refusal.body) == (403, True)


def test_the_advice_is_logged_once_for_each_origin_up_to_a_bound(caplog):
    origins = Origins()
    for port in range(1, 2 * LOGGED_MAX):
        for _ in range(2):
            assert origins.refusal(head(f"http://app:{port}"))
    assert len(caplog.messages) == len({*caplog.messages}) == LOGGED_MAX
    assert "--cors http://app:1" in caplog.messages[0]
