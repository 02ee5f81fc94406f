"""Hosts and members in memory, for the order of steps. tests/hosts has the real ones."""

from dataclasses import dataclass, field
from pathlib import Path

from pykvctl.provisioning import settings
from pykvctl.provisioning.authority import Authority
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import OTHER_CLUSTER, Health
from pykvctl.provisioning.hosts import shared_settings
from pykvctl.provisioning.remote import HostError, HostState
from pykvctl.provisioning.rollout import Rollout


class Killed(BaseException):
    """The command ends here."""


@dataclass
class Host:
    service: str = "dead"
    release: str = "first"
    present: dict = field(default_factory=dict)
    installed: dict = field(default_factory=dict)
    running_with: dict = field(default_factory=dict)
    needs_restart: bool = False
    certificate: bytes = b""
    data: str = ""
    prepared: set = field(default_factory=set)
    is_reachable: bool = True
    files: dict = field(default_factory=dict)
    trial: str | None = None
    previous: tuple = ()
    aside: dict = field(default_factory=dict)
    #: The ID of the cluster to which the host's data belong.
    cluster: int = 1


class Model:
    """Both the `Remote` and the `Members` of a running cluster, whose first host leads."""

    def __init__(self, path: Path, names: str = "abc") -> None:
        self.folder = ClusterFolder(path, input, 1)
        self.folder.create(names, shared_settings(""), Authority.new())
        self.hosts = {name: Host(data="old") for name in names}
        self.voters, self.leader, self.is_auth_on = set(names), names[0], True
        self.steps_left, self.steps, self.said, self.fewest_healthy = -1, [], [], 0
        #: What else happens during a step, by its name.
        self.meanwhile = {}
        #: What pip got for each release.
        self.built = {}
        self.alarms, self.revision, self.user_names, self.warned = set(), 0, ["root"], []
        #: Whether the next start is the first of a restored cluster, which rises to its clock.
        self._skips_revisions = False
        self._skips = {}
        self.apply()
        self.steps, self.fewest_healthy = [], len(names)

    def rollout(self, **options) -> Rollout:
        self.folder.refresh()
        return Rollout(self.folder, self, self, self.said.append, self.warned.append, 0, **options)

    def apply(self, line: str = "", **options) -> Rollout:
        with self.folder.shared.open("a") as shared:
            shared.write(line and f"{line}\n")
        rollout = self.rollout(**options)
        rollout.apply(self.folder.hosts)
        return rollout

    def did(self, step: str) -> str:
        return "".join(host for host, each in self.steps if each == step)

    def lose(self, name: str) -> None:
        self.hosts[name].is_reachable, self.hosts[name].service = False, "dead"

    def _may_be_killed(self) -> None:
        self.fewest_healthy = min(self.fewest_healthy, len(self.health().healthy))
        self.steps_left -= 1
        if self.steps_left == -1:
            raise Killed

    def _reach(self, name: str) -> Host:
        if not self.hosts[name].is_reachable:
            raise HostError(f"{name}: no route to host")
        return self.hosts[name]

    def inspect(self, name: str, *_: str) -> HostState:
        return HostState(*(getattr(self._reach(name), each) for each in HostState._fields))

    def run(self, name: str, files, step: str, word: str = "", *more: str) -> str:
        host = self._reach(name)
        if step == "fingerprint":
            return str(id(host))
        self.steps.append((name, step))
        if step in self.meanwhile:
            self.meanwhile[step]()
        self._take_files(host, files, step)
        self._change_trial(host, step, word)
        self._change_prepared(host, step, word)
        if step == "is_unused":
            return "yes" * (not host.data and not host.aside)
        match step:
            case "check" | "log":
                return settings.of_files(files, name).get("ETCD_QUOTA_BACKEND_BYTES", "0")
            case "build":
                self.built[word] = more[0]
                return f"{2 if word == 'ancient' else 3} {word}"
            case "is_prepared":
                return "yes" * (word in host.prepared)
            case "restart":
                self._restart(host, word)
            case "switch":
                host.release = word
            case "stop":
                host.service = "dead"
            case "set_aside" | "retire":
                host.aside.setdefault(word, host.data)
                host.service, host.data = "dead", ""
            case "bring_back":
                host.service, host.data = "dead", host.aside.pop(word, host.data)
            case "revision":
                return "0" if word else str(self.revision)
        self._may_be_killed()
        return ""

    def _take_files(self, host: Host, files, step: str) -> None:
        if step in {"certify", "configure", "restart"}:
            host.certificate = files["tls.crt"]
        if step == "withdraw":
            host.service, host.present = "dead", {}
        if step in {"certify", "record"}:
            host.files = host.files | {"history": files.get("history")}
        if step in {"configure", "restart"}:
            host.files, host.installed = files, settings.of_files(files, "")
            host.present = dict(host.installed)

    def _change_trial(self, host: Host, step: str, word: str) -> None:
        if step == "begin_trial":
            host.trial, host.previous = word, (host.present, host.installed, host.release)
        elif step == "end_trial":
            host.trial = None
        elif step == "put_back":
            host.present, host.installed, release = host.previous
            self._restart(host, release)

    def _change_prepared(self, host: Host, step: str, label: str) -> None:
        if step in {"prepare_archive", "prepare_snapshot"}:
            host.prepared.add(label)
        if step == "use_prepared" and label in host.prepared:
            host.data, self.revision = host.data or label, 0
            self._skips_revisions = True
        if step in {"use_prepared", "discard", "bring_back"}:
            host.prepared.discard(label)

    def _restart(self, host: Host, release: str) -> None:
        host.needs_restart = True
        self._may_be_killed()
        host.service = "dead"
        self._may_be_killed()
        running = (each.data for each in self.hosts.values() if each.service == "running")
        host.data = host.data or next(running, "empty")
        host.release, host.running_with = release or host.release, dict(host.present)
        host.service = "auto-restart" if host.present.get("CRASH") else "running"
        host.needs_restart = False
        if self._skips_revisions:
            self._skips[self.revision + 10**12] = self.revision
            self.revision += 10**12
            self._skips_revisions = False

    def health(self) -> Health:
        up = {name for name in self.voters if self.hosts[name].service == "running"}
        healthy = frozenset(x for x in up if not self.hosts[x].running_with.get("HANG"))
        faults = dict.fromkeys(self.voters - healthy, "no answer")
        running = {name for name, host in self.hosts.items() if host.service == "running"}
        faults |= dict.fromkeys(running - up, OTHER_CLUSTER)
        ids = {name: ord(name) for name in self.voters}
        self.alarms |= {("NOSPACE", ord(x)) for x in up if "NOSPACE" in self.hosts[x].running_with}
        alarms = frozenset(self.alarms)
        health = Health(healthy, faults, ids, len(ids), self.leader, self.revision, 20480, alarms)
        return health._replace(clusters={name: self.hosts[name].cluster for name in running})

    def users(self, _: str) -> list[str]:
        return self.user_names

    def count_keys(self, _: str) -> int:
        return 7

    def skipped_from(self, _: str, revision: int) -> int | None:
        return self._skips.get(revision)

    def disarm(self, _: str, member: int) -> None:
        self.alarms.discard(("NOSPACE", member))

    def level(self, _: str) -> int:
        return 3

    def has_auth(self, _: str) -> bool:
        return self.is_auth_on

    def remove(self, _: str, member: int) -> None:
        self.voters.remove(chr(member))
        self._may_be_killed()
