"""Puts a host back on its earlier settings and release if a change has harmed it.

A host keeps both until the rollout ends, so a repeated command can still put it back.
"""

from collections.abc import Callable, Collection, Iterator, Mapping

from pykvctl.errors import CommandError
from pykvctl.provisioning.health import Health, Members
from pykvctl.provisioning.remote import HostState, Remote


class Trials:
    """The hosts whose change can still be undone. `due` always means those not yet restarted."""

    def __init__(
        self,
        states: Mapping[str, HostState],
        remote: Remote,
        members: Members,
        wait_healthy: Callable[[Collection[str]], Health],
    ) -> None:
        self._remote = remote
        self._members = members
        self._wait_healthy = wait_healthy
        self._alarms_before = {
            x: each.trial for x, each in states.items() if each.trial is not None
        }

    def begin(self, host: str, health: Health) -> None:
        """Have a host save its present settings and release. Raises HostError."""
        if host not in self._alarms_before:
            # If the cluster does not answer, assume that it had every alarm already.
            kinds = (
                {kind for kind, _ in health.alarms} if health.healthy else {"NOSPACE", "CORRUPT"}
            )
            self._remote.run(host, {}, "begin_trial", " ".join(kinds))
            self._alarms_before[host] = " ".join(kinds)

    def end(self) -> None:
        """Keep all changes. Raises HostError."""
        for host in self._alarms_before:
            self._remote.run(host, {}, "end_trial")

    def new_alarms(self, health: Health, due: Collection[str]) -> set[tuple[str, int]]:
        """The alarms of a kind that was not active before some restarted host was changed."""
        before = [kinds for host, kinds in self._alarms_before.items() if host not in due]
        return {each for each in health.alarms if any(each[0] not in kinds for kinds in before)}

    def put_back(self, due: Collection[str]) -> Iterator[str]:
        """Put the harmed hosts back, and keep the change on the others; yields what to report."""
        started = [host for host in self._alarms_before if host not in due]
        health = self._members.health()
        alarms = self.new_alarms(health, due)
        named = [x for x in started if any(member == health.ids.get(x) for _, member in alarms)]
        failed = [host for host in started if host not in health.healthy]
        alarmed = [host for host in named or started[-1:] if alarms and host not in failed]
        try:
            # The failed hosts are put back together, because they may need each other to start.
            for group in filter(None, (failed, *([host] for host in alarmed))):
                for host in group:
                    if host in alarmed and not health.can_spare(host):
                        yield f"{host} keeps the change: its restart would leave no majority."
                        return
                    self._remote.run(host, {}, "put_back")
                    yield f"{host} was put back on its earlier settings and release."
                health = self._wait_healthy(group)
            # Lift NOSPACE; if the change was not its cause, the next write raises it again.
            for member in (member for kind, member in alarms if kind == "NOSPACE"):
                self._members.disarm(min(health.healthy), member)
            for host in started:
                self._remote.run(host, {}, "end_trial")
        except CommandError as error:
            yield f"Putting back has not ended well: {error}"
        if failed or alarmed:
            yield "The folder still has the change: correct it, and repeat the command."
