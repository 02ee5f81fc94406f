"""Joining through the URL of a token (`--discovery`): etcd's v2 discovery protocol.

The URL is that of a directory in a store with the v2 API, or of a service like discovery.etcd.io.
The number of members is under `_config/size`; each member writes `name=peer-url` under its id, and
the first ones form the cluster.
"""

from __future__ import annotations

import asyncio
import json
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from pykvd.client.wire.tls import verifying_context
from pykvd.cluster.discovery.errors import DiscoveryError, FullError
from pykvd.cluster.discovery.registry import Registry
from pykvd.common.logs import get_logger
from pykvd.config.urls import parse_members
from pykvd.config.values import format_duration
from pykvd.net.http.client import WebError, fetch
from pykvd.store.membership import member_id

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.config import Config
    from pykvd.config.urls import URL
    from pykvd.store.datadir.known_cluster import DiscoveryReceipt

T = TypeVar("T")

#: Seconds for one request to the discovery service; only the wait for other members has no limit.
REQUEST_TIMEOUT = 5.0
#: Longest pause, in seconds, between retries of the discovery service; pauses go 2, 4, 8 and so on.
LONGEST_DELAY = 256.0
_PLAIN = "quorum=false&recursive=false&sorted=false"
_KEY_EXISTS = 105
_OUTDATED = 401
_SIZE_HINT = "put the number of members under {url}/_config/size first"

_log = get_logger("discovery")


class _RefusedError(DiscoveryError):
    """An error response of a v2 discovery service, worded as etcd's v2 client words it."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self.code = fields["errorCode"]
        cause = fields.get("cause", "")
        index = fields.get("index", 0)
        super().__init__(f"{self.code}: {fields['message']} ({cause}) [{index}]")


async def join(config: Config, receipt: DiscoveryReceipt) -> dict[str, tuple[URL, ...]]:
    """Register this member and wait for all others; returns their peer URLs by name.

    An unreachable service is retried for ever. Raises DiscoveryError, FullError.
    """
    _log.info("Bootstrapping cluster using v2 discovery.")
    try:
        members = await _V2Discovery(config).run(receipt)
    except FullError:
        raise
    except DiscoveryError as error:
        _log.error("discovery failed to join cluster", error=error, discovery_url=config.discovery)
        if error.hint:
            _log.warn(error.hint)
        raise DiscoveryError(f"failed to join discovery cluster ({error})") from None
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls)
    _log.info("discovery joined cluster successfully", cluster=cluster)
    return members


class _V2Discovery:
    """Registers this member at a v2 discovery service, and waits for the other members."""

    def __init__(self, config: Config) -> None:
        urls = sorted(str(url) for url in config.initial_advertise_peer_urls)
        self._url = config.discovery.rstrip("/")
        self._proxy = config.discovery_proxy
        self._name = config.name
        self._text = ",".join(f"{config.name}={url}" for url in urls)
        self._member_id = member_id(urls, config.discovery)
        self._id = f"{self._member_id:x}"

    async def run(self, receipt: DiscoveryReceipt) -> dict[str, tuple[URL, ...]]:
        """Register this member, wait until the cluster is complete, and return its members."""
        registry, _ = await self._persist(self._list_members)
        if not receipt.has(self._member_id):
            registry.check_unused()
            receipt.note(self._member_id)
        if self._id not in [entry.key for entry in registry.found]:
            await self._persist(self._register)
        while True:
            registry, index = await self._persist(self._list_members)
            if registry.complete:
                _log.info("found all needed peers from discovery service", size=registry.size)
                return registry.members()
            found = [entry.text for entry in registry.found]
            _log.info("waiting for peers from discovery service", size=registry.size, found=found)
            await self._persist(partial(self._wait, index))

    async def _list_members(self) -> tuple[Registry, int]:
        """Fetch the registered members and the service's index. Raises DiscoveryError."""
        size, _ = await self._ask("GET", f"/_config/size?{_PLAIN}")
        registry = Registry(self._size(size))
        found, index = await self._ask("GET", f"?{_PLAIN}")
        for node in found["node"].get("nodes") or ():
            key = node["key"].rpartition("/")[2]
            if not key.startswith("_"):
                registry.put(key, node.get("value", ""), node["createdIndex"])
        if registry.complete and self._id not in [entry.key for entry in registry.found]:
            raise FullError([str(url) for urls in _peers(registry) for url in urls])
        registry.check_place(self._id, self._name, self._text)
        return registry, index

    def _size(self, fields: dict[str, Any]) -> int:
        text = str(fields["node"].get("value", ""))
        if not (text.isascii() and text.isdecimal() and int(text[:10]) > 0 and len(text) <= 10):
            raise DiscoveryError("discovery: size key is bad", _SIZE_HINT.format(url=self._url))
        return int(text)

    async def _register(self) -> None:
        try:
            await self._ask("PUT", f"/{self._id}?prevExist=false", {"value": self._text})
        except _RefusedError as error:
            # The key exists if an earlier attempt succeeded and only its response was lost.
            if error.code != _KEY_EXISTS:
                raise
        _log.info("registered at the discovery service", member=self._text)

    async def _wait(self, index: int) -> None:
        """Wait for a change after `index` in the token's directory, such as a new member."""
        try:
            await self._ask("GET", f"?recursive=true&wait=true&waitIndex={index + 1}", limit=None)
        except _RefusedError as error:
            if error.code != _OUTDATED:
                raise

    async def _ask(
        self,
        method: str,
        path: str,
        form: dict[str, str] | None = None,
        limit: float | None = REQUEST_TIMEOUT,
    ) -> tuple[dict[str, Any], int]:
        """Send a request to the discovery service; return its JSON and the service's index.

        Raises DiscoveryError or WebError.
        """
        url = self._url + path
        try:
            async with asyncio.timeout(limit):
                page = await fetch(method, url, form, tls=verifying_context(), proxy=self._proxy)
        except TimeoutError:
            raise WebError(f"{method} {url}: no answer in {limit:g} s") from None
        if page.status >= 500:
            raise WebError(f"{method} {url}: status {page.status}")
        if not page.body and "wait=true" in path:
            # A public discovery service ends a wait after a minute, with an empty body.
            return {}, 0
        fields = _parse(page.body)
        if "errorCode" in fields:
            raise _RefusedError(fields)
        return fields, int(page.headers.get("x-etcd-index", 0))

    async def _persist(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Retry `attempt` while the discovery service is unreachable, and return its result."""
        delay = 2.0
        while True:
            try:
                return await attempt()
            except WebError as error:
                _log.warn(
                    "retry connecting to discovery service",
                    reason=error,
                    backoff=format_duration(delay),
                )
                await asyncio.sleep(delay)
                delay = min(2 * delay, LONGEST_DELAY)


def _peers(registry: Registry) -> list[tuple[URL, ...]]:
    try:
        return list(parse_members(",".join(entry.text for entry in registry.found)).values())
    except ValueError:
        raise DiscoveryError("discovery: invalid peer URL") from None


def _parse(body: bytes) -> dict[str, Any]:
    """Parse the JSON response of a v2 API. Raises DiscoveryError for any other body."""
    try:
        fields = json.loads(body)
    except ValueError:
        fields = None
    if isinstance(fields, dict) and ("errorCode" in fields or isinstance(fields.get("node"), dict)):
        return fields
    raise DiscoveryError("discovery: bad discovery endpoint")
