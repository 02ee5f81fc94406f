"""Compares the hosts with the folder, and refuses changes that would harm; raises CommandError."""

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from pykvctl.errors import CommandError, RequestError
from pykvctl.provisioning import belonging, mismatches, settings
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import Members
from pykvctl.provisioning.remote import Files, HostError, HostState, Remote
from pykvctl.provisioning.settings import Settings, differing

_QUOTA = "ETCD_QUOTA_BACKEND_BYTES"
_CERTIFICATES = ("ca.crt", "tls.crt")
FORCE = "ETCD_FORCE_NEW_CLUSTER"


@dataclass
class Inspection:
    """Reads the hosts and checks them against the cluster's folder, for one `hosts` command.

    A member gets `wait_s` to become healthy.
    """

    folder: ClusterFolder
    remote: Remote
    members: Members
    say: Callable[[str], None]
    warn: Callable[[str], None]
    wait_s: float
    overwrite: bool = False
    """Whether edits on the hosts may be replaced."""
    states: dict[str, HostState] = field(default_factory=dict)
    """The state of each host that this command works on."""
    skipped: list[str] = field(default_factory=list)
    _has_compared_users: bool = False

    def inspect(
        self, hosts: Sequence[str], *, needs_pykvd: bool = True, leaving: str = ""
    ) -> dict[str, HostState]:
        """Read and return the hosts' states; raise if the local cluster folder is outdated.

        A host of another cluster is refused too, unless it is `leaving` the folder.
        """
        for host in hosts:
            with self._skipping(host):
                self.states[host] = self.remote.inspect(host, "version", *_CERTIFICATES)
                if needs_pykvd and not self.states[host].release:
                    install = self.folder.command("hosts", "install", "WHEEL_OR_CHECKOUT")
                    raise HostError(f"{host}: it has no /opt/pykvd: run `{install}`")
        witnesses = dict(self.states)
        # Each host keeps a copy of the local cluster folder's change history, which reveals an
        # outdated folder. A host without a running member may have been removed and have an old
        # copy, so read the other hosts' copies too.
        if any(state.service != "running" for state in self.states.values()):
            for other in sorted(set(self.folder.hosts) - {*hosts, *self.skipped}):
                with suppress(CommandError):
                    witnesses[other] = self.remote.inspect(other, "version", "ca.crt")
        known = self.folder.history
        for host, state in witnesses.items():
            if not state.history or state.history[-1] in known:
                continue
            if belonging.has_proof(self.folder, state):
                raise CommandError(
                    f"{host} has changes that {self.folder.path} has missed, so no host was "
                    "changed. Use the folder that was applied last, or update this one: "
                    f"`{self.folder.command('hosts', 'recover', host)}`"
                )
            if host != leaving:
                raise self._foreign_error(host, state)
        return witnesses

    def _foreign_error(self, host: str, state: HostState) -> CommandError:
        text = f"{host} belongs to another cluster than {self.folder.path}, so no host was changed"
        # Without a host of its own, the folder may be a new one for a production cluster whose
        # folder was lost. The data must then stay in place.
        if belonging.has_proven_host(self.folder, self.remote):
            text += (
                ". To let it join without its data, run `sudo systemctl disable --now pykvd` "
                "there, and move away both /etc/pykvd and the data in "
                + settings.data_directories(state.present)
            )
        return CommandError(f"{text}. {belonging.recovery_advice(host)}")

    def refuse_second_names(self) -> None:
        """Raise if a host's name leads to the machine of another host."""
        for host, state in self.states.items():
            first = belonging.first_name(self.folder, host, state)
            if first and self._is_second_name(host, first):
                raise CommandError(
                    f"{host} has the ETCD_NAME of {first}, so no host was changed. If both are one "
                    f"machine, `{self.folder.command('hosts', 'remove', host)}` drops the second "
                    "name. If they are two, rerun the command once ssh reaches both. A cloned "
                    "machine must not keep its original's /etc/pykvd and data"
                )

    def is_same_machine(self, host: str, other: str) -> bool | None:
        """Whether two hosts lead to one machine; None unless ssh reaches both."""
        if other not in self.skipped:
            with suppress(CommandError):
                fingerprints = {self.remote.run(each, {}, "fingerprint") for each in (host, other)}
                return len(fingerprints) == 1
        return None

    def _is_second_name(self, host: str, first: str) -> bool:
        """Whether `host`, which has the same ETCD_NAME as `first`, seems to be the same machine.

        The ETCD_NAME alone proves nothing: a machine keeps it when it moves to another address.
        """
        is_same = self.is_same_machine(host, first)
        # A member that still serves at its first name has not moved.
        return first in self.members.health().healthy if is_same is None else is_same

    def is_unused(self, host: str) -> bool:
        """Whether a host has never had data, nor heard of a cluster that has."""
        state = self.states.get(host)
        if state and state.service == "running" and not state.present:
            # A member that was set up by hand may have its data anywhere.
            return False
        return bool(self.step(host, "is_unused"))

    def compare_users(self) -> None:
        """Warn of the cluster's users whose certificates this folder does not renew.

        The check runs only once, as soon as a member responds.
        """
        if not self._has_compared_users and (healthy := self.members.health().healthy):
            with suppress(RequestError):
                for warning in mismatches.users(self.folder, self.members.users(min(healthy))):
                    self.warn(warning)
                self._has_compared_users = True

    def _compare_users_if_renewing(self) -> None:
        if self.folder.is_rotating or any(
            state.present and state.files.get(name) != self.folder.files(host)[name]
            for host, state in self.states.items()
            for name in _CERTIFICATES
        ):
            self.compare_users()

    def check(self, release: str = "") -> dict[str, int]:
        """Validate the settings on each host, and print the changes; return each host's quota."""
        self.refuse_second_names()
        quotas = {}
        for host, state in self.states.items():
            wanted = self.folder.settings(host)
            changes = sorted(self._changes(host))
            # Refuse ETCD_FORCE_NEW_CLUSTER even if it is deployed on the host already, because at
            # its next start the member would expel all other members.
            if FORCE in wanted:
                raise CommandError(
                    f"{FORCE} on {host} would expel the other members: delete that line in "
                    f"{self.folder.path}, and give --overwrite if the host has it"
                )
            for name in changes:
                self._check_change(host, name, state.present, wanted)
            quotas[host] = int(self.step(host, "check", release))
            if not state.present:
                self.say(f"{host}: is a new host")
            for name in changes if state.present else ():
                self.say(f"{host}: {settings.describe(name, state.present, wanted)}")
        return quotas

    def _check_change(self, host: str, name: str, old: Settings, new: Settings) -> None:
        if name in new and (fault := settings.fault(name, new[name])):
            raise CommandError(f"{self.folder.place(host, name)}: {fault}")
        if old and name in {"ETCD_DATA_DIR", "ETCD_WAL_DIR"}:
            raise CommandError(
                f"{host} would lose its data with another {name}: first stop the member, move the "
                "data, and make this change in its /etc/pykvd/pykvd.conf too"
            )
        if name == "backup.key" and settings.drops_backup_key(old, new) and not self.overwrite:
            raise CommandError(
                f"{self.folder.admin / name} lacks the key that encrypts the backups, the first in "
                f"/etc/pykvd/backup.key on {host}: add it as a further line. With --overwrite the "
                "present backups become unreadable"
            )

    def _refuse_quota(self, quotas: dict[str, int]) -> None:
        changed = [host for host in quotas if _QUOTA in self._changes(host)]
        size = self.members.health().size if changed else 0
        for host in changed:
            if 0 < quotas[host] <= size:
                is_set = _QUOTA in self.folder.settings(host)
                raise CommandError(
                    f"{self.folder.place(host, _QUOTA) if is_set else host}: a quota of "
                    f"{quotas[host]} bytes would stop all writes, because the store has {size}. "
                    f"Write a larger one, as in {_QUOTA}=8GB"
                )

    def refuse_edits(self) -> None:
        """Raise if an edit on a host would be lost."""
        edits = [f"\n  {host}: {name}" for host in self.states for name in self._edits(host)]
        if edits and not self.overwrite:
            raise CommandError(
                f"these were changed on the host:{''.join(edits)}\nMake the same change in "
                f"{self.folder.shared} or the host's folder, or give --overwrite"
            )

    def _changes(self, host: str) -> set[str]:
        return differing(self.states[host].present, self.folder.settings(host))

    def _edited(self, host: str) -> set[str]:
        state = self.states[host]
        given = state.installed or self.folder.old_settings(host)
        return differing(state.present, given) if state.present else set()

    def _edits(self, host: str) -> list[str]:
        return sorted(self._edited(host) & self._changes(host))

    def step(self, host: str, *words: str, extra: Files | None = None) -> str:
        """Run a subcommand of the script steps.sh on a host, and return its output.

        The host's files are sent along, and so are its settings, as the file `env`. That file also
        has `dir_flag`, for the commands that the scripts advise.
        """
        pairs = [*self.folder.settings(host).items(), ("dir_flag", self.folder.dir_flag)]
        lines = (f"export {k}={shlex.quote(v)}\n" for k, v in pairs if k not in settings.FILES)
        files = {**self.folder.files(host), "env": os.fsencode("".join(lines)), **(extra or {})}
        return self.remote.run(host, files, *words)

    @contextmanager
    def _skipping(self, host: str) -> Iterator[None]:
        try:
            yield
        except CommandError as error:
            self.say(f"Skipping {error}")
            self.skipped.append(host)
            self.states.pop(host, None)
