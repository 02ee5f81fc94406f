"""`pykvd gateway start`: finds the endpoints and listens."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.client.wire.endpoint import Endpoint
from pykvd.cluster.discovery.srv import Host, LookupFailed, lookup_clients
from pykvd.common.files.directories import path_meant
from pykvd.common.files.oserrors import reason
from pykvd.common.logs import get_logger
from pykvd.common.sockets.dialling import dial, resolve
from pykvd.common.sockets.hostport import split_host_port
from pykvd.common.sockets.resolving import forward
from pykvd.common.systemd import notify_ready
from pykvd.proxy.forwarding import DIAL_TIMEOUT, Forwarder

if TYPE_CHECKING:
    from collections.abc import Iterable

_log = get_logger("gateway")


class GatewayError(Exception):
    """The gateway or the gRPC proxy cannot start; the error texts are etcd's."""


async def start_gateway(
    stop: asyncio.Event,
    *,
    listen_addr: str,
    endpoints: Iterable[str],
    discovery_srv: str,
    discovery_srv_name: str,
    insecure_discovery: bool,
    trusted_ca_file: str,
    retry_delay: float,
) -> None:
    """Forward TCP connections to the members until `stop` is set. Raises GatewayError, OSError."""
    host, port = parse_listen_address(listen_addr)
    if discovery_srv:
        endpoints = await discover(
            discovery_srv,
            discovery_srv_name,
            path_meant(trusted_ca_file),
            insecure=insecure_discovery,
        )
    found = [parse_endpoint(endpoint) for endpoint in endpoints]
    if not found:
        raise GatewayError("no endpoints found")
    await _check_loop(found, host, port, listen_addr)
    forwarder = Forwarder(found, retry_delay)
    try:
        try:
            await forwarder.listen(host, port)
        except OSError as error:
            raise GatewayError(f"listen tcp {listen_addr}: bind: {reason(error)}") from None
        _log.info("ready to proxy client requests", endpoints=forwarder.endpoints)
        notify_ready()
        await stop.wait()
    finally:
        await forwarder.close()


def parse_listen_address(text: str) -> tuple[str, int]:
    """Return host and port of `--listen-addr`, with or without a scheme. Raises GatewayError."""
    try:
        return split_host_port(text.rpartition("://")[2], bare_ipv6=True)
    except ValueError:
        raise GatewayError(f"failed to validate listen address: {text}") from None


def parse_endpoint(text: str) -> Host:
    """Return host and port of an endpoint, with or without a scheme. Raises GatewayError."""
    with suppress(ValueError):
        # The gateway forwards bytes, so an endpoint's scheme does not matter.
        endpoint = Endpoint.parse(re.sub(r"^[a-z]+://", "http://", text))
        if endpoint.host:
            return Host(endpoint.host, endpoint.port)
    raise GatewayError(f'error parsing endpoint "{text}"')


async def discover(domain: str, suffix: str, ca: str, *, insecure: bool) -> list[str]:
    """Return the URLs of the members from the SRV records of a domain.

    Unless `insecure` is set they must use TLS with a certificate for the domain. Raises
    GatewayError.
    """
    try:
        found = await asyncio.to_thread(lookup_clients, domain, suffix)
    except LookupFailed as error:
        raise GatewayError(str(error)) from None
    if not insecure:
        if plain := found.pop("http", None):
            _log.warn("left out endpoints without TLS: use --insecure-discovery", found=plain)
        secure = found.get("https", [])
        found["https"] = [host for host in secure if await _is_trusted(host, domain, ca)]
    return [host.url(scheme) for scheme, hosts in found.items() for host in hosts]


async def _is_trusted(host: Host, domain: str, ca: str) -> bool:
    """Whether a member has a valid certificate for the domain."""
    from pykvd.client.wire.tls import verifying_context  # noqa: PLC0415 - only for SRV records

    context = verifying_context(ca or None)
    try:
        async with dial(
            asyncio.Protocol(), host, DIAL_TIMEOUT, ssl=context, server_hostname=domain
        ) as transport:
            transport.close()
    except OSError as error:  # also TimeoutError and ssl.SSLError
        _log.warn("left out an endpoint that is not trusted", address=host, error=error)
        return False
    return True


async def _check_loop(endpoints: Iterable[Host], host: str, port: int, listen: str) -> None:
    """Raise GatewayError if an endpoint is the gateway's own address, which would loop."""
    own = await _addresses(host, "listen") if host else {"127.0.0.1", "::1"}
    for endpoint in endpoints:
        for address in await _addresses(endpoint.name, "endpoint"):
            if endpoint.port == port and address in own:
                route = f"{endpoint.name}:{port}->{address}:{port}"
                raise GatewayError(
                    f"SRV or endpoint ({route}) should not resolve to the gateway listen addr "
                    f"({listen})"
                )


async def _addresses(host: str, kind: str) -> set[str]:
    try:
        return set(await resolve(forward(host)))
    except OSError:
        raise GatewayError(f"failed to resolve {kind} host: {host}") from None
