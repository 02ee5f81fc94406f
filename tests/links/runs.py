"""Runs a history with one release: builds its relays and proxies, and awaits its outcome."""

import asyncio
from contextlib import AsyncExitStack

from tests.links.contract import Outcome
from tests.links.histories import DURATION, ROUTES, path_name
from tests.links.processes import CLOCK_KEY
from tests.links.relay import HOST, Path, Relay, Timeline


class Runner:
    def __init__(self, member_ports):
        self._member_ports = member_ports
        # Runs start one by one, so that a core is left for those under way.
        self._starting = asyncio.Lock()

    async def run(self, history, release):
        timeline = Timeline()
        async with AsyncExitStack() as stack:
            async with self._starting:
                relays, endpoints = await self._build(stack, history, release, timeline)
                clock_key = CLOCK_KEY.removeprefix(history.job.get("namespace", ""))
                setting = {"endpoints": endpoints, "duration": DURATION, "clock_key": clock_key}
                inbox = release.submit(history.job | setting)
                await asyncio.sleep(0.02)
            while "outcome" not in (news := await asyncio.wait_for(inbox.get(), 3 * DURATION)):
                if "has_begun" in news:
                    timeline.begin()
                    for relay in relays:
                        stack.callback(asyncio.create_task(relay.play()).cancel)
                timeline.note(news.get("note", "the workload is under way"))
        lines = tuple(timeline.lines)
        return Outcome(**news["outcome"], connections=timeline.connections, timeline=lines)

    async def _build(self, stack, history, release, timeline):
        """Start the relays and proxies; returns the relays, and the endpoints of the client."""
        relays = []
        client_endpoints = []
        for site, routes in enumerate(history.sites):
            endpoints = []
            for members in ROUTES[routes]:
                relay = Relay(timeline, [self._path(history, site, each) for each in members])
                await relay.listen_or_refuse()
                stack.callback(relay.close)
                relays.append(relay)
                endpoints.append(f"{HOST}:{relay.port}")
            if history.proxies:
                namespace = history.job.get("namespace", "")
                endpoints = [await release.start_proxy(stack, endpoints, namespace)]
            client_endpoints += endpoints
        return relays, client_endpoints

    def _path(self, history, site, member):
        name = path_name(site, member)
        return Path(name, self._member_ports[member], history.paths[name])
