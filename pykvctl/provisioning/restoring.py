"""Replaces the data of a cluster: one host restores a backup, and the others join it.

From the first stop to the last join the folder has the file `restoring`, so that a repetition
continues. A second restore would drop what applications have written since the first.
A restore that replaces an unfinished one gets the label `OLD+NEW`, so that `abort` undoes both.
"""

import json
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from pykvctl.errors import CommandError, RequestError
from pykvctl.provisioning import disk
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import Health
from pykvctl.provisioning.rollout import Rollout
from pykvd.common.files import durable
from pykvd.common.formats import BUMP_REVISION

ABORT = "`pykvctl hosts restore --abort`"


class Backup(NamedTuple):
    """A snapshot file on this machine, or else the arguments of `backup restore` on a host."""

    name: str
    """The same when the command is repeated, unlike the time that `--at 10m` stands for."""
    snapshot: str
    words: list[str]


def restore(rollout: Rollout, backup: Backup, confirm: Callable[[str], None]) -> None:
    """Restore a backup, unless `confirm` raises CommandError at its question."""
    folder, hosts = rollout.folder, rollout.states
    _inspect(rollout)
    health = rollout.members.health()
    if begun := _begun(rollout, backup):
        first, label = begun
        rollout.say(f"Continuing the restore {label}")
    else:
        earlier = _unfinished(folder)
        prefix = f"{earlier[2]}+" if earlier else time.strftime("%Y%m%d-%H%M%S-")
        first, label = min(hosts), prefix + secrets.token_hex(2)
        try:
            _prepare(rollout, backup, first, label, health.revision)
            confirm(_question(rollout, health, "the backup"))
        except (CommandError, KeyboardInterrupt):
            rollout.step(first, "discard", label)
            raise
        disk.write(folder.restoring, json.dumps([backup.name, first, label]).encode())

    if rollout.step(first, "is_prepared", label):
        # The leader last: it archives the last changes when it stops.
        for host in sorted(hosts, key=lambda each: each == health.leader):
            rollout.step(host, "stop")
        if "--latest" in backup.words and (begun or health.healthy):
            _prepare(rollout, backup, first, label, health.revision)
        _raise_revision(rollout, backup, first, label, health.revision)
        for note in map(folder.missed_restore, folder.hosts):
            if not note.exists():
                disk.write(note, label.encode())
    for host in hosts:
        if (note := folder.missed_restore(host)).exists():
            rollout.set_aside(host, note.read_text())
            _delete(note)
    rollout.step(first, "use_prepared", label)
    for group in ([first], sorted(hosts.keys() - {first})):
        for host in group:
            if hosts[host].service != "running":
                rollout.start(host)
        rollout.wait_healthy(group)
    _delete(folder.restoring)


def abort(rollout: Rollout, confirm: Callable[[str], None]) -> None:
    """Give up an unfinished restore, and start the members on their old data."""
    folder = rollout.folder
    if unfinished := _unfinished(folder):
        _inspect(rollout)
        confirm(_question(rollout, rollout.members.health(), "the data before the restore"))
        labels = list(accumulate(unfinished[2].split("+"), "{}+{}".format))[::-1]
        for host in folder.hosts:
            note, missed = folder.missed_abort(host), folder.missed_restore(host)
            earlier = note.read_text().split() if note.exists() else []
            disk.write(note, " ".join(labels + earlier).encode())
            if missed.exists() and missed.read_text() in labels:
                _delete(missed)
        _delete(folder.restoring)
    elif not any(folder.missed_abort(host).exists() for host in folder.hosts):
        raise CommandError("no restore is unfinished")
    rollout.apply([host for host in folder.hosts if host not in rollout.skipped])


def _inspect(rollout: Rollout) -> None:
    rollout.inspect(rollout.folder.hosts)
    if 2 * len(rollout.states) <= len(rollout.folder.hosts):
        raise CommandError("a restore needs most hosts, or the others could go on as a cluster")
    rollout.check()
    rollout.refuse_edits()


def _question(rollout: Rollout, health: Health, source: str) -> str:
    present = "data, which no member serves now"
    if health.healthy:
        present = f"keys at revision {health.revision}"
        with suppress(RequestError):
            present = f"{rollout.members.count_keys(min(health.healthy))} {present}"
    return (
        f"This replaces the cluster's {present}.\n"
        f"Stop {', '.join(rollout.states)}, set their data aside, and start from {source}?"
    )


def _delete(file: Path) -> None:
    file.unlink()
    durable.sync(file.parent)


def _begun(rollout: Rollout, backup: Backup) -> tuple[str, str] | None:
    """The first host and the label of an unfinished restore of this backup."""
    unfinished = _unfinished(rollout.folder)
    if not unfinished:
        return None
    name, first, label = unfinished
    notes = filter(Path.exists, map(rollout.folder.missed_abort, rollout.folder.hosts))
    if any(label in note.read_text().split() for note in notes):
        raise CommandError(f"the last restore is partly aborted: first rerun {ABORT}")
    if name != backup.name:
        return None
    if first not in rollout.states or not rollout.states[first].present:
        raise CommandError(f"{first} had the restored data: to begin anew, first run {ABORT}")
    return first, label


def _unfinished(folder: ClusterFolder) -> tuple[str, str, str] | None:
    """The backup, the first host and the label of an unfinished restore, if there is one."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        name, first, label = json.loads(folder.restoring.read_bytes())
        return name, first, label
    return None


def _raise_revision(rollout: Rollout, backup: Backup, host: str, label: str, served: int) -> None:
    """Restore again with a higher bump, unless the new revision is far above the old cluster's.

    `served` is the old cluster's revision; if it is 0, the hosts' files are read instead.
    """
    old = served or max(int(rollout.step(each, "revision") or 0) for each in rollout.states)
    needed = old + BUMP_REVISION // 2
    if needed > BUMP_REVISION and needed > int(rollout.step(host, "revision", label) or 0):
        words = [*backup.words, f"--bump-revision={old + BUMP_REVISION}"]
        _prepare(rollout, backup._replace(words=words), host, label, old)


def _prepare(rollout: Rollout, backup: Backup, host: str, label: str, revision: int) -> None:
    """Restore beside the member's data, which also shows that the backup is usable."""
    rollout.say(f"{host}: reading the backup")
    if backup.snapshot:
        found = rollout.step(
            host,
            "prepare_snapshot",
            label,
            str(revision + BUMP_REVISION),
            extra={"snapshot": Path(backup.snapshot)},
        )
    else:
        found = rollout.step(host, "prepare_archive", label, *backup.words)
    rollout.say(f"{host}: {found}")
