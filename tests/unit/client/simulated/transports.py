"""The simulated network as a transport of each client (see `pykvd.client.transport`)."""

import asyncio
from contextlib import suppress

from pykvd.client.transport import CallError
from pykvd.common.status import Code


class _Transport:
    """What both kinds do without waiting. `signal` makes an event of the client's kind."""

    def __init__(self, network, endpoint, clock, signal):
        self._network, self._endpoint, self._clock, self._signal = network, endpoint, clock, signal
        self._closed = False
        self._calls = {}
        self._streams = []

    def _check(self):
        if self._closed:
            raise CallError(Code.CANCELLED, "closed", sent=False)

    def _begin(self, path, request, metadata):
        """An event, and the list that has the answer once it is set."""
        self._check()
        answered, answers = self._signal(), []

        def done(answer):
            self._calls.pop(done, None)
            answers.append(answer)
            answered.set()

        self._network.unary(self._endpoint, path, request, metadata, done)
        self._calls[done] = None
        return answered, answers

    def _open(self, kind, path, metadata):
        self._check()
        changed = self._signal()
        stream = self._network.stream(self._endpoint, path, metadata, changed.set)
        self._streams.append(stream)
        return kind(stream, changed, self._clock)

    def _close(self):
        self._closed = True
        for done in list(self._calls):
            done(CallError(Code.CANCELLED, "closed"))
        while self._streams:
            self._streams.pop().close()


def _result(answers):
    if not answers:
        raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    if isinstance(answers[0], CallError):
        raise answers.pop(0)
    return answers[0]


class _Stream:
    def __init__(self, stream, changed, clock):
        self._stream, self._changed, self._clock = stream, changed, clock
        self.send, self.interrupt, self.close = stream.send, stream.interrupt, stream.close

    def _left(self, deadline):
        self._changed.clear()
        return None if deadline is None else max(0.0, deadline - self._clock())


class BlockingStream(_Stream):
    def receive(self, deadline=None):
        if not self._stream.is_ready:
            self._changed.wait(self._left(deadline))
        return self._stream.take()


class BlockingTransport(_Transport):
    def unary(self, path, request, deadline, metadata):
        answered, answers = self._begin(path, request, metadata)
        answered.wait(deadline - self._clock())
        return _result(answers)

    def stream(self, path, deadline, metadata):
        self._signal().wait(self._network.delay())
        return self._open(BlockingStream, path, metadata)

    def close(self):
        self._close()


class AsyncStream(_Stream):
    async def receive(self, deadline=None):
        if not self._stream.is_ready:
            async with asyncio.timeout(self._left(deadline)):
                await self._changed.wait()
        return self._stream.take()


class AsyncTransport(_Transport):
    async def unary(self, path, request, deadline, metadata):
        answered, answers = self._begin(path, request, metadata)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await answered.wait()
        return _result(answers)

    async def stream(self, path, deadline, metadata):
        await asyncio.sleep(self._network.delay())
        return self._open(AsyncStream, path, metadata)

    async def close(self):
        self._close()
