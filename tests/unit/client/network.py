"""A scripted network for the client's engine."""

from __future__ import annotations

from pykvd.client.core.steps import Send, Step
from pykvd.client.transport import CallError
from pykvd.common.status import Code

LOST = CallError(Code.UNAVAILABLE, "connection lost")
REFUSED = CallError(Code.UNAVAILABLE, "nobody there", sent=False)


class Network:
    """Gives each `Send` the next answer of a script, the last one for ever, and keeps what came."""

    def __init__(self, *answers: object) -> None:
        self.answers = list(answers)
        self.sent: list[Send] = []

    def __call__(self, step: Step) -> object:
        assert isinstance(step, Send)
        self.sent.append(step)
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
