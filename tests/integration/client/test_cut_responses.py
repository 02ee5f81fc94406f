"""A reverse proxy loses its member before or in a response: that counts as a lost connection."""

import re
import subprocess
import sys

import pytest

from pykvd.client import Client, Unavailable
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from tests.harness import PYKVD
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.client.blocked import Loop, Making
from tests.integration.peer.proxy import Proxy

MARK = b"cut here"
#: A response with the small value is lost whole. Of the large one the first reads pass.
VALUES = {"before": MARK * 10, "middle": bytes(1_000_000) + MARK * 10}


def without_checks(settings: str) -> str:
    """For HAProxy: `link` ends connections with a reset, which a health check takes for a fault."""
    return re.sub("default-server .*", "", settings)


def in_http_mode(settings: str) -> str:
    """The manual's settings for HAProxy, changed to balance each call."""
    settings = without_checks(settings).replace("mode tcp", "mode http")
    return re.sub(r"^ *(bind|server) .*", r"\g<0> proto h2", settings, flags=re.MULTILINE)


FRONTS = {
    "nginx": (Intermediary.NGINX, str),
    "haproxy_tcp": (Intermediary.HAPROXY, without_checks),
    "haproxy_http": (Intermediary.HAPROXY, in_http_mode),
}


@pytest.fixture
def link(server):
    """The connections from the reverse proxy to the member."""
    loop = Loop()
    link = loop.run(Proxy(server.client_port).__aenter__())
    yield link
    loop.run(link.__aexit__())
    loop.close()


@pytest.fixture(params=FRONTS)
def endpoint(request, link):
    """The address of the reverse proxy."""
    intermediary, edit = FRONTS[request.param]
    with in_front_of([f"127.0.0.1:{link.port}"], intermediary, edit=edit) as front:
        yield front.endpoint


@pytest.fixture(params=["sync", "async", "grpcio"])
def client(request, endpoint):
    making = Making(request.param)
    if request.param == "grpcio":
        yield making(transport=GrpcioTransport(Endpoint.parse(endpoint)), timeout=20)
    else:
        yield making(endpoint, timeout=20)
    making.close()


@pytest.fixture(params=VALUES)
def value(request):
    return VALUES[request.param]


@pytest.mark.in_ci("pykvd-*")
def test_a_read_is_retried_when_a_proxy_cuts_its_response(client, link, name, value):
    client.put(name, value)
    link.cut_response_at = MARK
    assert client.get(name).value == value
    assert link.cut_response_at is None


@pytest.mark.in_ci("*-nginx-middle", "*-haproxy_http-before")
def test_a_write_with_a_cut_response_is_retried_only_if_the_server_deduplicates(
    client, server, link, name, value
):
    client.put(name, value)
    link.cut_response_at = MARK
    if server.kind is PYKVD:
        assert client.put(name, "new", prev_kv=True).previous.value == value
    else:
        with pytest.raises(Unavailable) as lost:
            client.put(name, "new", prev_kv=True)
        assert lost.value.maybe_applied
    assert link.cut_response_at is None
    assert client.get(name).version == 2


@pytest.mark.in_ci("pykvd-*-middle")
def test_a_watch_resumes_when_a_proxy_cuts_its_response(client, server, link, name, value):
    with Client(server.endpoint) as writer, client.watch(name) as watch:
        link.cut_response_at = MARK
        writer.put(name, value)
        assert watch.get(timeout=30).value == value
        writer.put(name, "next")
        assert watch.get(timeout=30).value == b"next"
    assert link.cut_response_at is None


@pytest.mark.in_ci("pykvd-*-nginx")
def test_a_snapshot_download_cut_by_a_proxy_raises_unavailable_and_leaves_no_file(
    client, link, name, tmp_path
):
    mark = name.encode().upper()  # the values of other tests may be at the snapshot's start
    client.put(name, bytes(1_000_000) + mark * 10)
    link.cut_response_at = mark
    with pytest.raises(Unavailable):
        client.maintenance.save_snapshot(tmp_path / "snapshot.db")
    assert not list(tmp_path.iterdir())


@pytest.mark.in_ci("pykvd-nginx")
def test_pykvctl_retries_a_read_when_a_proxy_cuts_its_response(endpoint, link, name):
    with Client(endpoint) as writer:
        writer.put(name, VALUES["middle"])
    link.cut_response_at = MARK
    words = ["--endpoints", endpoint, "--command-timeout=30s", "get", "--print-value-only", name]
    done = subprocess.run(
        [sys.executable, "-m", "pykvctl", *words], capture_output=True, check=True
    )
    assert done.stdout == VALUES["middle"] + b"\n"
    assert link.cut_response_at is None
