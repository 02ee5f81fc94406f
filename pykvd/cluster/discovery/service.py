"""Joining through a discovery service: any cluster that speaks the etcd v3 API.

The protocol, its delays and its log lines are those of etcd 3.6, so that tools for tokens and logs
keep working. Three things are stricter: another member's registration is not overwritten, one that
is deleted while members still wait no longer counts, and a used token forms no second cluster.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, TypeVar

from pykvd.client import Times
from pykvd.client.aio.client import AsyncClient
from pykvd.client.errors import Compacted, EtcdError, ResourceExhausted, Unavailable
from pykvd.client.wire.tls import FlagTls
from pykvd.cluster.discovery.errors import DiscoveryError
from pykvd.cluster.discovery.registry import (
    Registry,
    member_key,
    members_prefix,
    parse_size,
    size_key,
)
from pykvd.common.logs import get_logger
from pykvd.config.values import format_duration
from pykvd.store.membership import member_id

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.config import Config
    from pykvd.config.urls import URL
    from pykvd.store.datadir.known_cluster import DiscoveryReceipt

T = TypeVar("T")

#: Longest pause, in seconds, between retries of the discovery service; pauses go 2, 4, 8 and so on.
LONGEST_DELAY = 256.0
#: Shortest interval, in seconds, between keepalive pings, whatever the options say. As in etcd's
#: clients: servers close connections that ping more often than every five seconds.
SHORTEST_KEEPALIVE = 10.0

_log = get_logger("discovery")


async def join(config: Config, receipt: DiscoveryReceipt) -> dict[str, tuple[URL, ...]]:
    """Register this member and wait for all others; returns their peer URLs by name.

    An unreachable service is retried for ever. Raises DiscoveryError.
    """
    _log.info("Bootstrapping cluster using v3 discovery.")
    about = {
        "discovery_token": config.discovery_token,
        "discovery_endpoints": ",".join(config.discovery_endpoints),
    }
    try:
        async with _client(config) as client:
            members = await _V3Discovery(client, config).run(receipt)
    except (DiscoveryError, EtcdError) as error:
        _log.error("discovery failed to join cluster", error=error, **about)
        if isinstance(error, DiscoveryError) and error.hint:
            _log.warn(error.hint, **about)
        raise DiscoveryError(f"failed to join discovery cluster ({error})") from None
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls)
    _log.info("discovery joined cluster successfully", cluster=cluster, **about)
    return members


def _client(config: Config) -> AsyncClient:
    """Make the client for the discovery service. Raises DiscoveryError for invalid options."""
    # As in etcd, a discovery user without a password, or a password without a user, is ignored.
    login = bool(config.discovery_user and config.discovery_password)
    try:
        return AsyncClient(
            config.discovery_endpoints,
            user=config.discovery_user if login else None,
            password=config.discovery_password if login else None,
            tls=_tls(config),
            timeout=config.discovery_request_timeout,
            times=Times(
                dial=config.discovery_dial_timeout or config.discovery_request_timeout,
                keepalive_interval=max(config.discovery_keepalive_time, SHORTEST_KEEPALIVE),
                keepalive_timeout=config.discovery_keepalive_timeout,
            ),
        )
    except ValueError as error:
        raise DiscoveryError(str(error)) from None


def _tls(config: Config) -> FlagTls | None:
    """Return the TLS settings for the discovery service; None if no option asks for TLS."""
    cert = config.discovery_cert
    key = config.discovery_key
    ca = config.discovery_cacert
    insecure = config.discovery_insecure_transport
    unverified = config.discovery_insecure_skip_tls_verify
    if insecure and not (cert or key or ca or unverified):
        return None
    return FlagTls(ca=ca or None, cert=cert or None, key=key or None, verify=not unverified)


class _V3Discovery:
    """Registers this member at a v3 discovery service, and waits for the other members."""

    def __init__(self, client: AsyncClient, config: Config) -> None:
        urls = sorted(str(url) for url in config.initial_advertise_peer_urls)
        self._client = client
        self._name = config.name
        self._text = ",".join(f"{config.name}={url}" for url in urls)
        self._token = config.discovery_token
        self._prefix = members_prefix(self._token)
        self._member_id = member_id(urls, self._token)
        self._key = member_key(self._token, self._member_id)

    async def run(self, receipt: DiscoveryReceipt) -> dict[str, tuple[URL, ...]]:
        """Register this member, wait until the cluster is complete, and return its members."""
        registry, _ = await self._persist("cluster status check", self._list_members)
        if not receipt.has(self._member_id):
            registry.check_unused()
            receipt.note(self._member_id)
        await self._persist("register member itself", self._register)
        while True:
            registry, revision = await self._persist("cluster status check", self._list_members)
            try:
                await self._wait(registry, revision)
            except (Compacted, Unavailable):
                # The watch has failed. Listing the members again shows the registrations that it
                # missed.
                continue
            return registry.members()

    async def _list_members(self) -> tuple[Registry, int]:
        """List the registered members; also returns the revision of the service."""
        key = size_key(self._token)
        size = await _warned(
            self._client.get(key),
            "failed to get cluster size from discovery service",
            clusterSizeKey=key,
        )
        registry = Registry(parse_size(self._token, size.value if size else None))
        found = await _warned(
            self._client.range(self._prefix, prefix=True),
            "failed to get cluster members from discovery service",
            membersKeyPrefix=self._prefix,
        )
        for kv in found:
            _put(registry, kv.key, kv.value, kv.create_revision)
        registry.check_place(self._key, self._name, self._text)
        return registry, found.revision

    async def _register(self) -> None:
        await _warned(
            self._client.put(self._key, self._text),
            "failed to register members itself to the discovery service",
            memberKey=self._key,
        )
        _log.info("register member itself successfully", memberKey=self._key, memberInfo=self._text)

    async def _wait(self, registry: Registry, revision: int) -> None:
        """Wait until all members have registered; tolerates failures of the service."""
        if not registry.complete:
            _log.info("waiting for peers from discovery service", **_progress(registry))
            watching = self._client.watch(
                self._prefix, prefix=True, start_revision=revision + 1, patience=None
            )
            async with watching as watch:
                while not registry.complete:
                    event = await watch.get()
                    if event.deleted:
                        registry.delete(event.key.decode(errors="replace").strip())
                    else:
                        _put(registry, event.key, event.value, event.kv.create_revision)
        registry.check_place(self._key, self._name, self._text)
        _log.info("found all needed peers from discovery service", **_progress(registry))

    async def _persist(self, step: str, attempt: Callable[[], Awaitable[T]]) -> T:
        """Retry `attempt` while the discovery service is unreachable, and return its result."""
        delay = 2.0
        while True:
            try:
                return await attempt()
            except (Unavailable, ResourceExhausted):
                _log.warn(
                    "retry connecting to discovery service",
                    reason=step,
                    backoff=format_duration(delay),
                )
                await asyncio.sleep(delay)
                delay = min(2 * delay, LONGEST_DELAY)


async def _warned(call: Awaitable[T], text: str, **fields: str) -> T:
    """Await a call to the discovery service; if it fails, log `text` and raise the error."""
    try:
        return await call
    except EtcdError as error:
        _log.warn(text, error=error, **fields)
        raise


def _put(registry: Registry, key: bytes, value: bytes, create_revision: int) -> None:
    """Add a member's key from the discovery service to the registry, and log the member."""
    path, text = (data.decode(errors="replace").strip() for data in (key, value))
    fields = {"memberKey": path, "memberInfo": text}
    if registry.put(path, text, create_revision):
        _log.info("found peer from discovery service", **fields)
    else:
        _log.warn("invalid peer info returned from discovery service", **fields)


def _progress(registry: Registry) -> dict[str, object]:
    return {"clusterSize": registry.size, "found-peers": len(registry.found)}
