"""Replaces the data of a cluster: one host restores a backup, and the others join it.

From the first stop to the last join the folder has the file `restoring`, so that a repetition
continues. A second restore would drop what applications have written since the first.
"""

import json
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pykvctl.errors import CommandError
from pykvctl.provisioning.rollout import Rollout
from pykvd.common import durable

#: How far a snapshot's revision is raised beyond the cluster's, as an archive's is.
BUMP = 1_000_000_000


class Backup(NamedTuple):
    """A snapshot file on this machine, or else the arguments of `backup restore` on a host."""

    name: str
    """The same when the command is repeated, unlike the time that `--at 10m` stands for."""
    snapshot: str
    words: list[str]


def restore(rollout: Rollout, backup: Backup, confirm: Callable[[str], None]) -> None:
    """Restore a backup, unless `confirm` raises CommandError at its question."""
    folder, hosts = rollout.folder, rollout.states
    rollout.inspect(folder.hosts)
    if 2 * len(hosts) <= len(folder.hosts):
        raise CommandError("a restore needs most hosts, or the others could go on as a cluster")
    rollout.check()
    rollout.refuse_edits()
    health = rollout.members.health()
    if begun := _begun(rollout, backup):
        first, label = begun
        rollout.say(f"Continuing the restore {label}")
    else:
        first, label = min(hosts), time.strftime("%Y%m%d-%H%M%S-") + secrets.token_hex(2)
        try:
            _prepare(rollout, backup, first, label, health.revision)
            confirm(f"Stop {', '.join(hosts)}, set their data aside, and start from this?")
        except (CommandError, KeyboardInterrupt):
            rollout.step(first, "discard", label)
            raise
        durable.write_file(
            folder.restoring, json.dumps([backup.name, first, label]).encode(), 0o600
        )

    if rollout.step(first, "is_prepared", label):
        # The leader last: it archives the last changes when it stops.
        for host in sorted(hosts, key=lambda each: each == health.leader):
            rollout.step(host, "stop")
        if "--latest" in backup.words and (begun or health.healthy):
            _prepare(rollout, backup, first, label, health.revision)
        for host in folder.hosts:
            durable.write_file(folder.missed_restore(host), label.encode(), 0o600)
    for host in hosts:
        if folder.missed_restore(host).exists():
            rollout.set_aside(host, label)
            _delete(folder.missed_restore(host))
    rollout.step(first, "use_prepared", label)
    for group in ([first], sorted(hosts.keys() - {first})):
        for host in group:
            if hosts[host].service != "running":
                rollout.start(host)
        rollout.wait_healthy(group)
    _delete(folder.restoring)


def _delete(file: Path) -> None:
    file.unlink()
    durable.sync(file.parent)


def _begun(rollout: Rollout, backup: Backup) -> tuple[str, str] | None:
    """The first host and the label of an unfinished restore of this backup."""
    note = rollout.folder.restoring
    with suppress(FileNotFoundError, ValueError, TypeError):
        name, first, label = json.loads(note.read_bytes())
        if name == backup.name:
            if first not in rollout.states or not rollout.states[first].present:
                raise CommandError(f"{first} had the restored data: to begin anew, delete {note}")
            return first, label
    return None


def _prepare(rollout: Rollout, backup: Backup, host: str, label: str, revision: int) -> None:
    """Restore beside the member's data, which also shows that the backup is usable."""
    rollout.say(f"{host}: reading the backup")
    if backup.snapshot:
        words = "prepare_snapshot", label, str(revision + BUMP)
        found = rollout.step(host, *words, extra={"snapshot": Path(backup.snapshot)})
    else:
        found = rollout.step(host, "prepare_archive", label, *backup.words)
    rollout.say(f"{host}: {found}")
