"""Random requests with TTLs, recursion and bytes that are not UTF-8, here and to etcd 3.4.

`PYKVD_V2_SEED` replays a run.
"""

import os
import random
import re

import pytest

from tests.harness import ETCD, PYKVD, Server, running, wait_until
from tests.integration.v2.exchanges import Answer, ask, comparable, wait_for_expiry

pytestmark = [
    pytest.mark.etcd,
    pytest.mark.skipif(not ETCD.installed(), reason="Debian's etcd-server is not installed"),
]

SEED = int(os.environ.get("PYKVD_V2_SEED", "1"))
NAMES = ("a", "b", "_h", "k%ff", "k%fe", "k%ef%bf%bd", "%c3%bc", "%ed%b3%bf")
VALUES = ("1", "2", "%ff", "%fe", "%ef%bf%bd", "%c3", "%c3%bc", "%00%0a%3c")
#: Far enough apart to be told from each other, whatever time a run takes.
TTLS = (100_000, 200_000, 300_000)
TTL = re.compile(r'"ttl": ?(\d+)')


def draw(rng: random.Random) -> tuple[str, str, str]:
    """Method, path and form of one request."""
    names = rng.choices(NAMES, (8, 4, 1, 2, 2, 1, 1, 1), k=rng.choice((1, 2, 2, 3, 4)))
    method = rng.choices(("PUT", "GET", "DELETE", "POST"), (10, 5, 4, 1))[0]
    condition = {"prevValue": (0.2, rng.choice(VALUES))}
    written = {"value": (0.7, rng.choice(VALUES)), "ttl": (0.4, rng.choice(TTLS))}
    exists = {"prevExist": (0.25, rng.choice(("true", "false"))), "refresh": (0.05, "true")}
    chances = {
        "GET": {"recursive": (0.6, "true"), "sorted": (1, "true")},
        "DELETE": {"recursive": (0.6, "true"), "dir": (0.3, "true"), **condition},
        "POST": written,
        "PUT": {"dir": (0.15, "true"), **written, **condition, **exists},
    }[method]
    fields = {name: value for name, (chance, value) in chances.items() if rng.random() < chance}
    if "refresh" in fields:
        fields["prevExist"] = "true"  # etcd ends with a panic for some other refreshes
    query = "&".join(f"{name}={value}" for name, value in fields.items())
    path = "/v2/keys/" + "/".join(names)
    return (
        (method, path, query)
        if rng.random() < 0.5 and method == "PUT"
        else (method, f"{path}?{query}", "")
    )


def answer(server: Server, *request: str) -> Answer:
    found = ask(server, *request)
    text = TTL.sub(lambda ttl: f'"ttl":{round(int(ttl[1]), -5)}', found.text)
    return comparable(found._replace(text=text), in_order=True)


@pytest.mark.parametrize("steps", [600, pytest.param(10_000, marks=pytest.mark.long)])
def test_random_v2_requests_get_etcds_responses_and_an_idle_server_writes_nothing(
    steps: int,
) -> None:
    rng = random.Random(SEED)
    with running(PYKVD, ["--enable-v2"]) as ours, running(ETCD, ["--enable-v2"]) as etcd:
        servers = ours, etcd
        wait_until(lambda: ask(etcd, "GET", "/v2/keys/").index == "3", "etcd's own writes")
        for step in range(steps):
            request = draw(rng)
            assert answer(ours, *request) == answer(etcd, *request), (SEED, step, request)
        for server in servers:
            for name in NAMES:
                ask(server, "DELETE", f"/v2/keys/{name}?recursive=true")
        before = int(ask(ours, "GET", "/v2/keys/").index)
        for server in servers:
            wait_for_expiry(server)
        everything = "GET", "/v2/keys/?recursive=true&sorted=true"
        assert answer(ours, *everything) == answer(etcd, *everything)
        assert int(answer(ours, *everything).index) == before + 2
