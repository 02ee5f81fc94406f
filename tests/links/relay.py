"""TCP relays that play the episodes of a history, so that the members themselves stay healthy."""

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import cycle, islice
from math import inf
from time import monotonic
from typing import NamedTuple

from tests.harness.ports import free_port
from tests.links.histories import DURATION, Episode

HOST = "127.0.0.1"


class Timeline:
    """The clock of one run, and what has happened in it."""

    def __init__(self):
        # Until `begin` the time is far in the past, where only the cluster's distance applies.
        self._begun_at = monotonic() + 1e6
        self.lines = []
        self.connections = 0

    def begin(self):
        self._begun_at = monotonic()

    def now(self):
        return monotonic() - self._begun_at

    def note(self, text):
        self.lines.append(f"{max(self.now(), 0):6.2f}  {text}")


class Path(NamedTuple):
    name: str
    member_port: int
    episodes: list[Episode]


class Relay:
    """A listening port that ties each connection to the next of its paths."""

    def __init__(self, timeline, paths):
        self.port = free_port()
        self._timeline = timeline
        self._paths = paths
        self._turns = cycle(paths)
        self._listener = None
        #: The task of each connection, and its path.
        self._connections = {}

    async def listen_or_refuse(self):
        """Keep the port open as long as one of the paths accepts connections."""
        if not any(map(self._accepts, self._paths)):
            self._stop_listening()
        elif not self._listener:
            self._listener = await asyncio.start_server(self._accept, HOST, self.port)

    async def play(self):
        """Open and close the port, and reset connections, at the times of the episodes."""
        episodes = [(path, each) for path in self._paths for each in path.episodes]
        times = {time for _, each in episodes for time in (each.start, each.end) if 0 < time < inf}
        for time in sorted(times):
            await asyncio.sleep(time - self._timeline.now() + 0.002)
            await self.listen_or_refuse()
            for path, episode in episodes:
                if time == episode.start:
                    self._timeline.note(f"{path.name}: {episode.state}")
                    if episode.state in ("reset", "refusing"):
                        self._reset([path])
                elif time == episode.end:
                    self._timeline.note(f"{path.name}: {episode.state} ends")

    def close(self):
        self._stop_listening()
        self._reset(self._paths)

    def _stop_listening(self):
        if self._listener:
            self._listener.close()
            self._listener = None

    def _reset(self, paths):
        for task, path in self._connections.items():
            if path in paths:
                task.cancel()

    def _current(self, path):
        now = self._timeline.now()
        return [each for each in path.episodes if each.covers(now)]

    def _accepts(self, path):
        return not any(each.state in ("refusing", "draining") for each in self._current(path))

    def _round_trip(self, path):
        return max((each.round_trip for each in self._current(path)), default=0)

    def _accept(self, reader, writer):
        candidates = islice(self._turns, len(self._paths))
        path = next(filter(self._accepts, candidates), None)
        if path is None:
            writer.transport.abort()
            return
        self._timeline.connections += 1
        self._timeline.note(f"{path.name}: new connection")
        task = asyncio.create_task(self._connect(reader, writer, path))
        self._connections[task] = path
        task.add_done_callback(self._connections.pop)

    async def _connect(self, client_reader, client, path):
        async with AsyncExitStack() as stack:
            stack.callback(client.transport.abort)
            # TCP's handshake takes one round trip.
            await asyncio.sleep(self._round_trip(path))
            member_reader, member = await asyncio.open_connection(HOST, path.member_port)
            stack.callback(member.transport.abort)
            async with asyncio.TaskGroup() as tasks:
                for reader, writer in (client_reader, member), (member_reader, client):
                    under_way = asyncio.Queue()
                    tasks.create_task(self._take(reader, under_way, path))
                    tasks.create_task(self._deliver(under_way, writer, path))

    async def _take(self, reader, under_way, path):
        """Queue what arrives with the time of its delivery; no bytes stand for the end."""

        def put(data):
            under_way.put_nowait((monotonic() + self._round_trip(path) / 2, data))

        with suppress(OSError):
            while data := await reader.read(65536):
                put(data)
        put(b"")

    async def _deliver(self, under_way, writer, path):
        while True:
            due, data = await under_way.get()
            await asyncio.sleep(due - monotonic())
            for episode in self._current(path):
                if episode.state in ("stall", "black hole"):
                    await asyncio.sleep(min(episode.end - self._timeline.now(), 2 * DURATION))
            if not data or writer.is_closing():
                writer.close()
                return
            writer.write(data)
