"""Listeners on a machine whose kernel has no IPv6, or has it turned off as in many containers."""

import errno
import os
import socket

import pytest
import uvloop

from pykvd.common.optional import warn_once
from pykvd.config import Config
from pykvd.config.urls import URL
from pykvd.proxy.forwarding import Forwarder
from pykvd.server.member import Server
from tests.harness import free_port


@pytest.fixture
def no_family(monkeypatch):
    real = socket.socket.__init__

    def create(self, family=-1, *arguments, **options):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        real(self, family, *arguments, **options)

    monkeypatch.setattr(socket.socket, "__init__", create)
    warn_once.cache_clear()


@pytest.fixture
def no_address(monkeypatch):
    """/etc/hosts names ::1, which no interface has."""
    real_bind, real_resolve = socket.socket.bind, socket.getaddrinfo

    def bind(self, address):
        if address[0] == "::1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        real_bind(self, address)

    def resolve(host, *arguments, **options):
        hosts = ("::1", "127.0.0.1") if host == "localhost" else (host,)
        return [found for each in hosts for found in real_resolve(each, *arguments, **options)]

    monkeypatch.setattr(socket.socket, "bind", bind)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)


async def member(host, directory):
    urls = (URL.parse(f"http://{host}:{free_port()}"),)
    config = Config(
        data_dir=str(directory),
        listen_client_urls=urls,
        advertise_client_urls=urls,
        listen_peer_urls=(),
        unsafe_no_fsync=True,
    )
    async with Server(config) as server:
        assert_taken(server.port)


async def gateway(host, _directory):
    forwarder = Forwarder([], 1.0)
    try:
        assert_taken(await forwarder.listen(host.strip("[]"), 0))
    finally:
        await forwarder.close()


def assert_taken(port):
    with socket.socket() as probe, pytest.raises(OSError, match="in use"):
        probe.bind(("127.0.0.1", port))


@pytest.mark.usefixtures("no_family")
@pytest.mark.parametrize("listen", [member, gateway])
@pytest.mark.parametrize(("host", "warnings"), [("0.0.0.0", 0), ("[::]", 1)])
def test_a_wildcard_listener_falls_back_to_ipv4_if_the_host_lacks_ipv6(
    listen, host, warnings, tmp_path, caplog
):
    uvloop.run(listen(host, tmp_path))
    assert caplog.text.count("this machine has no IPv6") == warnings


@pytest.mark.usefixtures("no_family")
@pytest.mark.parametrize("listen", [member, gateway])
def test_listening_on_an_ipv6_address_fails_if_the_host_lacks_ipv6(listen, tmp_path):
    with pytest.raises(OSError, match="family not supported"):
        uvloop.run(listen("[::1]", tmp_path))


@pytest.mark.usefixtures("no_address")
def test_a_member_on_localhost_starts_if_the_host_lacks_ipv6(tmp_path):
    uvloop.run(member("localhost", tmp_path))
