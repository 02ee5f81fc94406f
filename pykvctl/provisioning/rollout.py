"""Takes certificates, settings and releases to the hosts, and removes a host.

Each run compares the hosts with the folder, so repeating a run completes it. Errors are
CommandError; a host that cannot be reached is left out, and noted in `skipped`.
"""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from pykvctl.errors import CommandError, RequestError
from pykvctl.provisioning import belonging, expiry, mismatches
from pykvctl.provisioning.health import OTHER_CLUSTER, Health, Members
from pykvctl.provisioning.inspection import FORCE, Inspection
from pykvctl.provisioning.release import Release
from pykvctl.provisioning.remote import HostState, Remote
from pykvctl.provisioning.settings import WITHOUT_RESTART, data_directories
from pykvd.common.files import durable

#: Seconds between two polls of the members' health.
PAUSE_S = 1.0


class Trials:
    """Tracks the hosts whose new settings or release can still be rolled back.

    A host keeps its earlier settings and release until the rollout ends, so a rerun can go back. In
    all methods, `due` are the hosts that are not yet restarted.
    """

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
            # If the cluster does not respond, assume that it had every alarm already, so that no
            # alarm is blamed on the change.
            kinds = (
                {kind for kind, _ in health.alarms} if health.healthy else {"NOSPACE", "CORRUPT"}
            )
            self._remote.run(host, {}, "begin_trial", " ".join(kinds))
            self._alarms_before[host] = " ".join(kinds)

    def end(self) -> None:
        """Make the changes final on all hosts, giving up their rollback. Raises HostError."""
        for host in self._alarms_before:
            self._remote.run(host, {}, "end_trial")

    def new_alarms(self, health: Health, due: Collection[str]) -> set[tuple[str, int]]:
        """Return the alarms of a type that was not active before this rollout restarted a host."""
        before = [kinds for host, kinds in self._alarms_before.items() if host not in due]
        return {each for each in health.alarms if any(each[0] not in kinds for kinds in before)}

    def put_back(self, due: Collection[str]) -> Iterator[str]:
        """Roll back the hosts that failed or raised an alarm; yields lines for the user.

        The other hosts keep the change.
        """
        started = [host for host in self._alarms_before if host not in due]
        health = self._members.health()
        alarms = self.new_alarms(health, due)
        named = [x for x in started if any(member == health.ids.get(x) for _, member in alarms)]
        failed = [host for host in started if host not in health.healthy]
        alarmed = [host for host in named or started[-1:] if alarms and host not in failed]
        try:
            # The failed hosts are rolled back together, because they may need each other to start.
            for group in filter(None, (failed, *([host] for host in alarmed))):
                for host in group:
                    if host in alarmed and not health.can_spare(host):
                        yield f"{host} keeps the change: its restart would lose quorum."
                        return
                    self._remote.run(host, {}, "put_back")
                    yield f"{host} was rolled back to its earlier settings and release."
                health = self._wait_healthy(group)
            # Disarm NOSPACE; if the rolled back change was not its cause, the next write raises it
            # again.
            for member in (member for kind, member in alarms if kind == "NOSPACE"):
                self._members.disarm(min(health.healthy), member)
            for host in started:
                self._remote.run(host, {}, "end_trial")
        except CommandError as error:
            yield f"The rollback failed: {error}"
        if failed or alarmed:
            yield "The folder still has the change: correct it, and rerun the command."


class Rollout(Inspection):
    """Carries out a `hosts` command: deploys settings or a release, or removes a host."""

    def apply(self, hosts: Sequence[str], *, dry_run: bool = False, aborts: bool = False) -> None:
        """Deploy the cluster folder's files to the hosts, and (re)start members as needed.

        With `aborts` the user has agreed that running members return to their old data.
        """
        for warning in mismatches.releases(self.folder, self.inspect(hosts)):
            self.warn(warning)
        expiry.refuse_invalid(self.folder, list(self.states))
        self._refuse_quota(self.check())
        if dry_run:
            self._compare_users_if_renewing()
            self.refuse_edits()
        else:
            self._roll(aborts=aborts)
        for warning in mismatches.members(self.folder, self.members.health()):
            self.warn(warning)

    def install(self, hosts: Sequence[str], release: Release) -> None:
        """Build a release beside the present one, then restart the members on it."""
        self.inspect(hosts, needs_pykvd=False)
        self.refuse_second_names()
        if with_member := [host for host, state in self.states.items() if state.present]:
            expiry.refuse_invalid(self.folder, with_member)
        self.refuse_edits()
        healthy = self.members.health().healthy
        level = self.members.level(min(healthy)) if healthy else 0
        release = release.with_extras(x for host in self.states for x in self.folder.settings(host))
        for host in self.states:
            self.say(f"{host}: installing")
            highest, version = self.remote.run(
                host,
                release.files,
                "build",
                release.name,
                release.target,
                str(int(release.is_compiled)),
            ).split(" ", 1)
            if int(highest) < level:
                raise CommandError(
                    f"the cluster is at feature level {level}, and pykvd {version} knows only "
                    f"{highest}: no member was changed"
                )
            self.say(f"{host}: has pykvd {version}")
        # Inspect the hosts again, because the builds take minutes and their state may have changed.
        self.inspect(list(self.states), needs_pykvd=False)
        # On a host without a deployed member, activate the installed release but do not start the
        # service, because the user may want to restore a backup there next.
        for host in [host for host, state in self.states.items() if not state.present]:
            self.remote.run(host, {}, "switch", release.name)
            del self.states[host]
        if any(state.release != release.name for state in self.states.values()):
            self.folder.hold_level(is_held=True)
        self._refuse_quota(self.check(release.name))
        self._roll(release.name)

    def remove(self, host: str) -> None:
        """Take a host out of the cluster, of systemd and of the folder, in this order."""
        if self.folder.hosts == [host]:
            raise CommandError(f"{host} is the only host of the cluster")
        others = [each for each in self.folder.hosts if each != host]
        self.inspect(others, needs_pykvd=False, leaving=host)
        expiry.refuse_invalid(self.folder, list(self.states))
        # Remove a member that no other host shares before asking its host, where ssh may hang.
        health = self.members.health()
        ids = health.ids
        has_own_member = host in ids and ids[host] not in map(ids.get, others)
        if has_own_member:
            self._remove_member(host, health)
        first = ""
        is_deployed = False
        failure = None
        try:
            state = self.remote.inspect(host, "ca.crt")
        except CommandError as error:
            failure = error
        else:
            with suppress(CommandError):
                first = belonging.first_name(self.folder, host, state)
                is_deployed = belonging.has_proof(self.folder, state)
        if first and self._check_same_machine(host, first):
            self.say(f"{host}: is a second name of {first}, whose member stays as it is")
        elif has_own_member:
            self._retire(host, failure)
        elif not self._is_unformed(health) or (is_deployed and not self.is_unused(host)):
            self._remove_member(host, health)
            self._retire(host, failure)
        elif is_deployed:
            self._retire(host, failure)
        else:
            self.say(
                f"{host}: is dropped, as no cluster has formed yet. If it has this folder's files, "
                "run `sudo systemctl disable --now pykvd` there, and delete /etc/pykvd"
            )
        self.folder.remove_host(host)
        for each in [each for each, state in self.states.items() if state.present]:
            is_quiet = self._changes(each) <= WITHOUT_RESTART and not self._edits(each)
            self.step(each, "configure" if is_quiet and each != host else "record")

    def _check_same_machine(self, host: str, first: str) -> bool:
        """Whether `host` is a second name of the machine at `first`; raises if ssh cannot tell."""
        is_same = self.is_same_machine(host, first)
        if is_same is None:
            raise CommandError(
                f"{host} has the ETCD_NAME of {first}, so both names may lead to one machine. "
                f"{host} stays in the folder, and its service is untouched: rerun the command once "
                f"ssh reaches both. If no machine is at {first} any more, first run "
                f"`{self.folder.command('hosts', 'remove', first)}`"
            )
        return is_same

    def _is_unformed(self, health: Health) -> bool:
        """Whether no member serves, and all hosts of this command answer and are unused."""
        if self.skipped or health.healthy:
            return False
        return all(map(self.is_unused, self.states))

    def _retire(self, host: str, failure: CommandError | None) -> None:
        """Stop a host's service and set its data aside, unless its inspection had a `failure`."""
        with self._skipping(host):
            if failure:
                raise failure
            self.states[host] = self.remote.inspect(host)
            self.step(host, "retire", time.strftime("%Y%m%d-%H%M%S"))
            self.say(f"{host}: the service is disabled, and the data are set aside")
        if host in self.skipped:
            self.say(
                f"{host}: its service is still enabled, and would join again without its data. "
                "First rerun this command when ssh works, or run `sudo systemctl disable --now "
                "pykvd` there. Only then delete its secrets, /etc/pykvd before the data"
            )
        secrets = (
            f"{host}: keeps secrets until you delete them: backup.key and any credentials of "
            "pykvd.conf, with their copies, in /etc/pykvd; all keys and password hashes in "
            + self.folder.settings(host).get("ETCD_DATA_DIR", "its data directory")
        )
        if host in self.skipped:
            secrets += "; and tls.key, which admits it as a member until you rotate the CA"
        self.say(secrets)

    def _remove_member(self, host: str, health: Health) -> None:
        for attempt, _ in enumerate(self._attempts()):
            if attempt:
                health = self.members.health()
            others = health.healthy - {host}
            if others and host not in health.ids:
                break
            if not others or 2 * len(others) <= health.voters - 1:
                raise CommandError(f"quorum would be lost without {host}{_faults(health)}")
            try:
                self.members.remove(min(others), health.ids[host])
                break
            # The cluster usually refuses a removal for some seconds after a restart, so retry.
            except RequestError as error:
                refusal = error
        else:
            raise CommandError(f"{host} was not removed: {refusal}")
        self.say(f"{host}: is no longer a member")

    def _roll(self, release: str = "", *, aborts: bool = False) -> None:
        self._compare_users_if_renewing()
        self._certify()
        self.refuse_edits()
        for host in () if aborts else self.states:
            self._refuse_abort_of_running(host)
        for host in self.states:
            self._follow_abort(host)
        health = self.members.health()
        self._refuse_lockout(health)
        for host in self.states:
            self._follow_restore(host, health)
        unused = set(filter(self.is_unused, sorted(self.states.keys() - health.healthy)))
        if unused == set(self.folder.hosts):
            self.folder.limit_bootstrap()
        # A member that still waits for its cluster needs a restart to learn of other hosts.
        due = unused | {host for host in self.states if self._is_due(host, release)}
        for host in sorted(self.states.keys() - due):
            self.step(host, "configure")
            self.say(f"{host}: is up to date")
        trials = Trials(self.states, self.remote, self.members, self.wait_healthy)
        try:
            self._restart(due, unused, release, health, trials)
        except CommandError as error:
            raise CommandError("\n".join([str(error), *trials.put_back(due)])) from None
        trials.end()
        # Repeat the warning about cluster users whose certificates this renewal leaves out: listing
        # the users needs a reachable member, which may exist only now that the members have new
        # certificates.
        self._compare_users_if_renewing()

    def _restart(
        self, due: set[str], unused: set[str], release: str, health: Health, trials: Trials
    ) -> None:
        """Start or restart the hosts in `due`, and remove each from that set."""

        def start(host: str) -> None:
            state = self.states[host]
            changes = self._changes(host) - WITHOUT_RESTART or release not in {"", state.release}
            was_sound = host in health.healthy or state.service == "dead"
            if changes and was_sound and state.present and FORCE not in state.present:
                trials.begin(host, health)
            due.remove(host)
            self.start(host, release)

        # Start all stopped and unused members at once: that cannot cost the quorum, and they may
        # need each other to form one.
        stopped = {x for x in due - health.healthy if self.states[x].service != "running"}
        for host in sorted(stopped | unused):
            start(host)
        new = {host for host, state in self.states.items() if not state.present}
        while True:
            # Also wait for the members that an earlier run has restarted, so that a bad change
            # spreads no further.
            health = self.wait_healthy(self.states.keys() - due, new)
            if alarms := trials.new_alarms(health, due):
                kind = min(alarms)[0]
                raise CommandError(f"the alarm {kind} is new, so no further member was restarted")
            if not due:
                return
            host = min(due, key=lambda x: (x in health.healthy, x == health.leader, x))
            if not health.can_spare(host):
                raise CommandError(
                    f"quorum would be lost while {host} restarts. Repair, stop or remove "
                    f"these members, and rerun the command{_faults(health)}"
                    + "".join(f"\n  {each}" for each in mismatches.members(self.folder, health))
                )
            start(host)

    def _certify(self) -> None:
        """Deploy new certificates before all else, since members may be unhealthy without them."""
        for host in [host for host, state in self.states.items() if state.present]:
            with self._skipping(host):
                if self.step(host, "certify"):
                    self.say(f"{host}: has new certificates")
                needs_restart = self.remote.inspect(host).needs_restart
                self.states[host] = self.states[host]._replace(needs_restart=needs_restart)

    def _refuse_lockout(self, health: Health) -> None:
        name = "ETCD_REQUIRE_AUTH"
        for host in health.healthy & self.states.keys():
            turns_on = (
                name in self._changes(host) and self.folder.settings(host).get(name) == "true"
            )
            if turns_on and not self.members.has_auth(host):
                raise CommandError(
                    f"{name} would lock the applications out: run `pykvctl auth init`, or delete "
                    f"that line of {self.folder.shared}"
                )

    def _follow_restore(self, host: str, health: Health) -> None:
        """Move away the outdated data of a host that was down while a backup was restored."""
        if health.healthy and (note := self.folder.missed_restore(host)).exists():
            if health.faults.get(host) == OTHER_CLUSTER:
                raise CommandError(
                    f"{host} has missed a restore, and serves as another cluster. To set its data "
                    "aside and let it join, run `sudo systemctl stop pykvd` there, and rerun the "
                    "command"
                )
            if host not in health.healthy:
                self.set_aside(host, note.read_text())
            note.unlink()

    def _refuse_abort_of_running(self, host: str) -> None:
        note = self.folder.missed_abort(host)
        if note.exists() and self.states[host].service == "running":
            raise CommandError(
                f"{host} has missed the abort of a restore, and its member runs. "
                f"`{self.folder.command('hosts', 'restore', '--abort')}` returns it to its old "
                f"data. To keep its present data instead, delete {note}"
            )

    def _follow_abort(self, host: str) -> None:
        """Give a host its old data back, if it has missed the abort of a restore."""
        if (note := self.folder.missed_abort(host)).exists():
            for label in note.read_text().split():
                if kept := self.step(host, "bring_back", label):
                    self.say(f"{host}: the restored data are in {kept}")
            self.states[host] = self.states[host]._replace(service="dead")
            note.unlink()
            durable.sync(note.parent)

    def _is_due(self, host: str, release: str) -> bool:
        state = self.states[host]
        return (
            state.needs_restart
            or state.service not in {"running", "start"}
            or release not in {"", state.release}
            # A setting that was edited on the host also needs a restart, because the member may not
            # have been restarted since the edit.
            or bool((self._changes(host) | self._edited(host)) - WITHOUT_RESTART)
        )

    def set_aside(self, host: str, label: str) -> None:
        """Stop a host's member, and move its data to a directory named after `label`."""
        self._follow_abort(host)
        if kept := self.step(host, "set_aside", label):
            self.say(f"{host}: the old data are in {kept}")
        self.states[host] = self.states[host]._replace(service="dead", trial=None)

    def start(self, host: str, release: str = "") -> None:
        """Start or restart a member with the folder's settings."""
        verb = "restarting" if self.states[host].service == "running" else "starting"
        self.say(f"{host}: {verb}")
        self.step(host, "restart", release)

    def wait_healthy(self, hosts: Collection[str], new: Collection[str] = ()) -> Health:
        """Wait until the hosts' members are healthy; else raise CommandError with one's log.

        The `new` hosts, which this command adds, must join the cluster of the other hosts.
        """
        for _ in self._attempts():
            health = self.members.health()
            self._withdraw_foreign(hosts, new, health)
            if not (waiting := set(hosts) - health.healthy):
                return health
            host = min(waiting)
            if self.remote.inspect(host).service in {"auto-restart", "failed"}:
                break
        else:
            self._blame_missing(health)
        raise CommandError(
            f"{host} is not healthy, so no further member was restarted{_faults(health)}\n"
            f"The end of its log:\n{self.remote.run(host, {}, 'log')}"
        )

    def _withdraw_foreign(
        self, started: Collection[str], new: Collection[str], health: Health
    ) -> None:
        """Stop the new hosts that have started on another cluster's data, and then raise."""
        known = {cluster for host, cluster in health.clusters.items() if host not in new}
        answering = sorted(health.clusters.keys() & new & set(started))
        lines = []
        for host in (x for x in answering if known and health.clusters[x] not in known):
            self.step(host, "withdraw")
            lines.append(
                f"{host} answers as another cluster, so its service was stopped again. To let it "
                f"join, move away its data in {data_directories(self.folder.settings(host))}, and "
                "rerun the command"
            )
        if lines:
            raise CommandError("\n".join(lines))

    def _blame_missing(self, health: Health) -> None:
        """Raise if the members have no cluster yet, and this command has skipped a host."""
        missing = self.skipped
        # A host that the command was not given may have the cluster's data.
        has_tried_all = {*self.states, *missing} == set(self.folder.hosts)
        is_waiting = missing and has_tried_all and not health.healthy
        if is_waiting and all(map(self.is_unused, self.states)):
            raise CommandError(
                f"no cluster has formed without {', '.join(missing)}\n"
                f"If a name is mistyped, run `{self.folder.command('init', '--add', 'HOST')}` with "
                f"the right one, and `{self.folder.command('hosts', 'remove', missing[0])}`. Then "
                "rerun the command"
            )

    def _attempts(self) -> Iterator[None]:
        deadline = time.monotonic() + self.wait_s
        yield
        while time.monotonic() < deadline:
            time.sleep(PAUSE_S)
            yield


def _faults(health: Health) -> str:
    return "".join(f"\n  {host}: {why}" for host, why in sorted(health.faults.items()))
