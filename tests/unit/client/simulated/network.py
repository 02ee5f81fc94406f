"""Calls between clients and the simulated server, and what can happen to them on the way.

An endpoint is `member:number`. All members lead to one server, and the number tells the clients
apart. Everything here runs in events of the scheduler, and reports through callbacks.
"""

from collections import deque
from functools import partial
from typing import NamedTuple

from google.protobuf.text_format import MessageToString

from pykvd.client.transport import CallError
from pykvd.common.status import Code, RpcError
from pykvd.pb import rpc_pb2 as rpc

KEEPALIVE = 15.0
"""Seconds after which a transport gives up a connection that has fallen silent."""


class Faults(NamedTuple):
    """How likely each fault is, for each message; delays are in seconds."""

    refused: float = 0.0
    """The member cannot be reached; nothing is sent."""
    answer_lost: float = 0.0
    """The request is carried out, and the connection is lost before the answer."""
    request_lost: float = 0.0
    """The connection is lost before the request is read."""
    late: float = 0.0
    """The connection is lost; the member carries the request out long after that."""
    silent: float = 0.0
    """As `late`, but the connection stays, and no answer comes."""
    latest: float = 20.0
    """The longest delay of a late request."""
    latency: float = 0.01
    """The longest way of a message that meets no fault."""


def _lost():
    return CallError(Code.UNAVAILABLE, "the connection was lost")


def _refused():
    return CallError(Code.UNAVAILABLE, "connection refused", sent=False)


def _seen(answer):
    return CallError(answer.code, answer.message) if isinstance(answer, RpcError) else answer


def number_of(endpoint):
    """The client that an endpoint belongs to."""
    return int(endpoint.rpartition(":")[2])


class Network:
    """The state of all connections."""

    def __init__(self, scheduler, rng, member):
        self._scheduler, self._rng, self.member = scheduler, rng, member
        self.after = scheduler.after
        self.faults = Faults()
        self.frozen = set()
        """Endpoints that take everything and answer nothing."""
        self.cut_off = set()
        """Clients whose messages all vanish."""
        self.spared = None
        """A client whose messages meet no `faults`."""
        self.slow = None
        """A client that now and then takes a second longer to send a call."""
        self.troubles = []
        """When a message of a client has met a fault: time and client."""
        self.log = []
        self._held = {}
        self._at_server = {}
        """For each call and stream that the server has, what breaks it."""
        member.ended = self._break_all

    def note(self, text):
        """Keep a line for the replay."""
        self.log.append((self._scheduler.now, text))

    def note_trouble(self, endpoint):
        self.troubles.append((self._scheduler.now, number_of(endpoint)))

    # Chance

    def delay(self):
        """How long a message takes."""
        return self._rng.uniform(0, self.faults.latency)

    def lateness(self):
        """How late a late message is."""
        return self._rng.uniform(0, self.faults.latest)

    def fate(self):
        """Draw what happens to the next message."""
        draw = self._rng.random()
        for name in ("refused", "answer_lost", "request_lost", "late", "silent"):
            draw -= getattr(self.faults, name)
            if draw < 0:
                return name
        return ""

    def fate_at(self, endpoint):
        """As `fate`, for a server that may be down and a client that may be cut off."""
        if number_of(endpoint) in self.cut_off:
            fate = "dropped"
        elif not self.member.calls:
            fate = "refused"
        else:
            fate = "" if number_of(endpoint) == self.spared else self.fate()
        if fate or endpoint in self.frozen:
            self.note_trouble(endpoint)
        return fate

    # Members

    def thaw(self, endpoint):
        """Let a frozen member go on: it carries out all that it was sent."""
        self.frozen.discard(endpoint)
        for work in self._held.pop(endpoint, []):
            self.after(0.0, work)

    def at_member(self, endpoint, work):
        """Do something as soon as a member is not frozen."""
        if endpoint in self.frozen:
            self.note_trouble(endpoint)
            self._held.setdefault(endpoint, []).append(work)
        else:
            work()

    def _break_all(self):
        for lose in list(self._at_server.values()):
            lose()

    # Calls

    def unary(self, endpoint, path, request, metadata, done):
        """Start a call; `done` gets bytes or a CallError, perhaps never."""
        fate, name = self.fate_at(endpoint), f"{path.rpartition('/')[2]} to {endpoint}"
        self.note(f"    {name} {fate}")
        if fate == "refused":
            raise _refused()

        def lose():
            self.note_trouble(endpoint)
            answered(_lost())

        def answered(answer):
            self._at_server.pop(done, None)
            outcome = answer if isinstance(answer, RpcError) else self.member.history.revision
            self.note(f"    {name} {fate or 'arrived'}: {outcome}")
            if number_of(endpoint) in self.cut_off:
                self.note_trouble(endpoint)
            elif not fate:
                self.after(self.delay(), partial(done, _seen(answer)))

        def arrive():
            if self.member.calls:
                self._at_server[done] = lose
                self.member.call(path, request, metadata, answered)
            else:
                lose()

        if fate not in {"request_lost", "dropped"}:
            late = self.lateness() if fate in {"late", "silent"} else self.delay()
            late += number_of(endpoint) == self.slow and self._rng.random() < 0.1
            self.after(late, lambda: self.at_member(endpoint, arrive))
        if fate in {"answer_lost", "request_lost", "late"}:
            self.after(2 * self.faults.latency, partial(done, _lost()))

    def stream(self, endpoint, path, metadata, changed):
        """Open a stream; `changed` is called whenever its client may have something to receive."""
        if self.fate_at(endpoint) in {"refused", "dropped"}:
            raise _refused()
        return Stream(self, endpoint, path, metadata, changed)


class _Message(NamedTuple):
    """A line of the replay, which is decoded only there."""

    stream: str
    kind: str
    data: object

    def __str__(self):
        shown = self.data
        if isinstance(shown, bytes):
            message = getattr(rpc, self.stream.split()[0] + self.kind).FromString(shown)
            shown = MessageToString(message, as_one_line=True)
        return f"    {self.stream}: {self.kind.lower()} {shown}"


class Stream:
    """Both directions of a stream, each in order; a fault of any message breaks it."""

    def __init__(self, network, endpoint, path, metadata, changed):
        self._network, self._endpoint, self._changed = network, endpoint, changed
        self._name = f"{path.rpartition('/')[2]} at {endpoint}"
        self._ready = deque()
        self._ways = {"up": deque(), "down": deque()}
        self._interrupted = self._broken = False
        self._served = None
        self._carry("up", partial(self._open, path, dict(metadata)))

    def _carry(self, way, work):
        messages, network = self._ways[way], self._network
        messages.append(work)

        def arrive():
            messages.popleft()()  # the oldest, so that none overtakes another

        network.after(network.delay(), partial(network.at_member, self._endpoint, arrive))

    # At the server

    def _open(self, path, metadata):
        member = self._network.member
        if not member.calls:
            self._break()
        elif not self._broken:
            self._network._at_server[self] = self._end_with_server
            member.loop.run(partial(self._serve, member.calls, path, metadata))

    def _serve(self, calls, path, metadata):
        self._served = calls.stream(path, metadata, self._deliver)

    def _request(self, message, last):
        if self._served:
            self._network.note(_Message(self._name, "Request", message))
            self._network.member.loop.run(partial(self._served.request, message, last=last))

    def _deliver(self, event):
        self._network.note(_Message(self._name, "Response", event))
        if isinstance(event, bytes) and self._served:
            # The window is unbounded; without this the server would stop after HIGH_WATER bytes.
            self._served.consumed(len(event))
        if not (self._broken or self._meets_fault()):
            self._carry("down", partial(self._receive, _seen(event)))

    def _leave_server(self):
        if self._network._at_server.pop(self, None):
            self._network.member.loop.run(self._served.cancel)
        self._served = None

    def _end_with_server(self):
        self._leave_server()
        self._carry("down", partial(self._receive, _lost()))

    # Faults

    def _meets_fault(self):
        if fate := self._network.fate_at(self._endpoint):
            self._break(KEEPALIVE if fate == "dropped" else 0.0)
        return bool(fate)

    def _break(self, unnoticed=0.0):
        network, self._broken = self._network, True
        network.note(f"    {self._name} breaks")
        network.after(0.0, self._leave_server)
        network.after(unnoticed + 2 * network.faults.latency, self._notice)

    def _notice(self):
        self._network.note_trouble(self._endpoint)
        self._receive(_lost())

    # At the client

    def _receive(self, event):
        self._ready.append(event)
        self._changed()

    def send(self, message, *, last=False):
        if not (self._broken or self._meets_fault()):
            self._carry("up", partial(self._request, message, last))

    @property
    def is_ready(self):
        return bool(self._ready or self._interrupted)

    def take(self):
        """What `receive` returns or raises, once its wait is over."""
        if not self._ready:
            self._interrupted = False
            raise TimeoutError
        if isinstance(event := self._ready[0], CallError):
            raise CallError(event.code, event.message, sent=event.sent)
        return event and self._ready.popleft()

    def interrupt(self):
        self._interrupted = True
        self._changed()

    def close(self):
        self._broken = True
        self._carry("up", self._leave_server)
        self._receive(CallError(Code.CANCELLED, "closed"))
