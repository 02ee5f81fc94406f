"""Asks `pykvctl doctor` until it finds a trouble, or none, and runs the commands of its advice."""

import json
import re
from urllib.request import Request, urlopen

from tests.harness import wait_until
from tests.integration.pykvctl.runner import run_cli

#: Checks that a busy machine may set off in any test.
BY_LOAD = frozenset({"cpu", "load", "disks", "space", "memory", "links", "elections", "requests"})
STATUSES = {"ok": 0, "warning": 1, "critical": 2}


def troubles(verdict, ignored=BY_LOAD):
    """The warnings and the critical findings."""
    found = (each for each in verdict["findings"] if each["severity"] in ("warning", "critical"))
    return [each for each in found if each["check"] not in ignored]


def texts(verdict):
    return "\n".join(finding["text"] for finding in verdict["findings"])


def page(url, token=None):
    """The verdict of a member."""
    request = Request(f"{url}/doctor", headers={"Authorization": token} if token else {})
    with urlopen(request, timeout=60) as answer:
        return json.load(answer)


def log_in(url, name, password):
    body = json.dumps({"name": name, "password": password}).encode()
    with urlopen(Request(f"{url}/v3/auth/authenticate", body), timeout=60) as answer:
        return json.load(answer)["token"]


class Doctor:
    """pykvctl with these servers as endpoints. `meanwhile` is called before each examination."""

    def __init__(self, *servers, flags=(), meanwhile=lambda: None):
        endpoints = ",".join(server.endpoint for server in servers)
        self._flags = ["--endpoints", endpoints, "--dial-timeout=20s", "--command-timeout=60s"]
        self._flags += flags
        self._meanwhile = meanwhile
        self.last = {}

    def run(self, command):
        """Run a command of pykvctl until it succeeds; a cluster may refuse it for a while."""
        words = [*self._flags, *command.split()]
        wait_until(lambda: run_cli(words, {})[2] == 0, command, pause=0.2)

    def follow(self, finding, count=None):
        """Run the commands in a finding's advice, or the first few."""
        commands = re.findall("`pykvctl ([^`]*)`", finding["advice"])[:count]
        assert commands
        for command in commands:
            self.run(command)

    def examine(self, *flags):
        self._meanwhile()
        out, _, status = run_cli([*self._flags, "doctor", "-w", "json", *flags], {})
        self.last = json.loads(out)
        assert status == STATUSES[self.last["status"]]
        return self.last

    def finds(self, check, pattern, *flags):
        """Wait for a warning or a critical finding of this check, and return it."""

        def matching(verdict):
            own = (each for each in troubles(verdict, ()) if each["check"] == check)
            return next((each for each in own if re.search(pattern, each["text"])), None)

        self._wait(matching, f"{check}: {pattern}", flags)
        assert self.last["status"] != "ok"
        return matching(self.last)

    def notes(self, check):
        """The texts of this check's notes, which leave the status as it is."""
        own = (each for each in self.examine()["findings"] if each["check"] == check)
        return [each["text"] for each in own if each["severity"] == "note"]

    def is_content(self, check, *flags):
        """Wait until all is well, but for what the machine's load does to other checks."""
        self._wait(lambda verdict: not troubles(verdict, BY_LOAD - {check}), "ok", flags)
        assert self.last["status"] == "ok" or troubles(self.last, ())

    def _wait(self, condition, what, flags):
        try:
            wait_until(lambda: condition(self.examine(*flags)), what, pause=1)
        except AssertionError as error:
            raise AssertionError(f"{error}; the last verdict: {self.last}") from None
