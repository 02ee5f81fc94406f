"""Replaces the data of a cluster: one host restores a backup, and the others join it.

From the first stop to the last join the folder has the file `restoring`, so that a repetition
continues. A second restore would drop what applications have written since the first.
That file may be outdated, so the hosts are asked before a repetition relies on it.
A restore that replaces an unfinished one gets the label `OLD+NEW`, so that `abort` undoes both.
"""

import hashlib
import json
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from pykvctl.errors import CommandError, RequestError
from pykvctl.provisioning import disk, expiry
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import Health
from pykvctl.provisioning.rollout import Rollout
from pykvd.common.clock_revisions import clock_revision
from pykvd.common.files import durable
from pykvd.common.formats import BUMP_REVISION

#: The old cluster still serves while the backup is read, and makes fewer revisions than this.
_LEAST_MARGIN = 10_000_000
#: Rerunning a restore within this many seconds counts as a retry of it. A later run may be the
#: user's response to another accident.
RETRY_S = 3600


class Backup(NamedTuple):
    """The source of a restore: a local snapshot file, or arguments for `backup restore`."""

    name: str
    """Identifies the backup across reruns, unlike the time that `--at 10m` stands for."""
    snapshot: str
    words: list[str]

    def digest(self) -> str:
        """Return a hash that tells snapshot files of one name apart; empty for an archive."""
        if not self.snapshot:
            return ""
        with open(self.snapshot, "rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()


class Unfinished(NamedTuple):
    """The record of an unfinished restore, kept in the file `restoring` of the cluster's folder.

    Releases up to 0.10.0 wrote only the first three fields.
    """

    name: str
    first: str
    """The host that reads the backup."""
    label: str
    digest: str = ""
    revision: int | None = None
    """The revision at which the restored cluster starts."""
    saved_at: float = 0

    @classmethod
    def read(cls, folder: ClusterFolder) -> "Unfinished | None":
        """Read the record of the folder's unfinished restore; None if there is none."""
        with suppress(FileNotFoundError, ValueError, TypeError):
            found = cls(*json.loads(folder.restoring.read_bytes()))
            return found._replace(
                saved_at=float(found.saved_at) or folder.restoring.stat().st_mtime
            )
        return None

    def save(self, folder: ClusterFolder) -> None:
        """Write this record, with the present time, to the folder's file `restoring`."""
        disk.write(folder.restoring, json.dumps(self._replace(saved_at=time.time())).encode())

    @property
    def is_recent(self) -> bool:
        """Whether this restore is so recent that running the same command again is a retry."""
        return abs(time.time() - self.saved_at) < RETRY_S

    @property
    def labels(self) -> list[str]:
        """The name of this restore, then those of the unfinished restores it has replaced."""
        return list(accumulate(self.label.split("+"), "{}+{}".format))[::-1]


def restore(rollout: Rollout, backup: Backup, confirm: Callable[[str], None]) -> None:
    """Restore a backup on the cluster's hosts; `confirm` asks the user, and raises to refuse.

    The refusal is a CommandError.
    """
    _inspect(rollout)
    health = rollout.members.health()
    earlier = Unfinished.read(rollout.folder)
    if earlier and _continues(rollout, earlier, backup, health):
        job = earlier
        rollout.say(f"Continuing the restore {job.label}")
        behind = [x for x in _running(rollout) if rollout.folder.missed_restore(x).exists()]
        if behind := [host for host in behind if host not in health.healthy]:
            confirm(f"Stop {', '.join(behind)}, set their data aside, and let them join?")
    else:
        job = _begin(rollout, earlier, backup, health, confirm)
    for note in filter(Path.exists, map(rollout.folder.missed_restore, health.healthy)):
        # Delete the file that marks this host as having missed a restore: the host is healthy, so
        # it has the cluster's present data.
        _delete(note)

    if rollout.step(job.first, "is_prepared", job.label):
        # Stop the leader last, because it archives the final changes when it stops.
        for host in sorted(rollout.states, key=lambda each: each == health.leader):
            rollout.step(host, "stop")
        if "--latest" in backup.words and (job is earlier or health.healthy):
            _prepare(rollout, backup, job.first, job.label, health.revision)
        revision = _raise_revision(rollout, backup, job.first, job.label, health.revision)
        job._replace(revision=revision).save(rollout.folder)
        for note in map(rollout.folder.missed_restore, rollout.folder.hosts):
            if not note.exists() or note.read_text() in job.labels:
                disk.write(note, job.label.encode())
    _switch(rollout, job)


def _continues(rollout: Rollout, earlier: Unfinished, backup: Backup, health: Health) -> bool:
    """Whether to continue a restore instead of beginning one; raises if neither is safe."""
    folder = rollout.folder
    first = earlier.first
    aborting = folder.command("hosts", "restore", "--abort")
    notes = filter(Path.exists, map(folder.missed_abort, folder.hosts))
    if any(earlier.label in note.read_text().split() for note in notes):
        raise CommandError(f"the last restore is partly aborted: first rerun `{aborting}`")
    if earlier.name != backup.name or earlier.digest not in {"", backup.digest()}:
        return False
    if first not in rollout.states or not rollout.states[first].present:
        if not earlier.is_recent:
            return False
        raise CommandError(f"{first} had the restored data: to begin anew, first run `{aborting}`")
    if rollout.step(first, "is_prepared", earlier.label):
        return earlier.is_recent and not (health.healthy or _running(rollout))
    is_joining = first in health.healthy and health.voters < len(rollout.states)
    revision = health.revision if health.healthy else _revision(rollout, first)
    if earlier.is_recent and (is_joining or revision == earlier.revision):
        return True
    if earlier.is_recent and health.healthy and earlier.revision is not None:
        # The revision has changed since the restore, but perhaps not by clients' writes: a restored
        # cluster jumps to a higher revision when it starts. If only that has happened, continue.
        with suppress(RequestError):
            if rollout.members.skipped_from(min(health.healthy), revision) == earlier.revision:
                return True
    # An earlier restore is still recorded as unfinished, but has taken effect. The user may now
    # want either to finish it, which must keep the writes made since, or to restore anew, which
    # must drop them. Stop with an error instead of guessing.
    _delete(folder.restoring)
    raise CommandError(
        f"nothing was restored now: the restore {earlier.label} took effect earlier, and the "
        "cluster may have changed since. To keep its present data, run "
        f"`{folder.command('hosts', 'apply')}`. To replace them with the backup, repeat the command"
    )


def _begin(
    rollout: Rollout,
    earlier: Unfinished | None,
    backup: Backup,
    health: Health,
    confirm: Callable[[str], None],
) -> Unfinished:
    """Read the backup, ask the user, and record the restore. No member is stopped."""
    prefix = time.strftime("%Y%m%d-%H%M%S-")
    if earlier and not _is_over(rollout, earlier, health):
        prefix = f"{earlier.label}+"
    first = min(rollout.states)
    label = prefix + secrets.token_hex(2)
    job = Unfinished(backup.name, first, label, backup.digest())
    try:
        _prepare(rollout, backup, first, label, health.revision)
        confirm(_question(rollout, health, "the backup"))
    except (CommandError, KeyboardInterrupt):
        rollout.step(first, "discard", label)
        raise
    job.save(rollout.folder)
    if earlier and earlier.first in rollout.states:
        rollout.step(earlier.first, "discard", earlier.label)
    return job


def _is_over(rollout: Rollout, earlier: Unfinished, health: Health) -> bool:
    """Whether a restore that is recorded as unfinished has in fact taken effect.

    If so, aborting a later restore must not undo it.
    """
    if earlier.is_recent:
        return health.healthy >= rollout.states.keys()
    if health.healthy or earlier.first not in rollout.states:
        return bool(health.healthy)
    return not rollout.step(earlier.first, "is_prepared", earlier.label)


def _switch(rollout: Rollout, job: Unfinished) -> None:
    """Start one host on the restored data, and then let the other hosts join its cluster.

    The hosts' old data are set aside first.
    """
    hosts = rollout.states
    for host in hosts:
        if (note := rollout.folder.missed_restore(host)).exists():
            rollout.set_aside(host, note.read_text())
            _delete(note)
    is_unused = bool(rollout.step(job.first, "is_prepared", job.label))
    rollout.step(job.first, "use_prepared", job.label)
    for group in ([job.first], sorted(hosts.keys() - {job.first})):
        for host in group:
            if hosts[host].service == "running":
                # An earlier attempt at the restore started this member, perhaps with expired
                # certificates, so deploy the present ones.
                rollout.step(host, "certify")
            else:
                rollout.start(host)
        rollout.wait_healthy(group)
        if is_unused and job.first in group:
            # A restored cluster jumps to a higher revision when it starts. Record that revision: if
            # a rerun of the command finds a still higher one, clients have written since.
            job._replace(revision=rollout.members.health().revision).save(rollout.folder)
    _delete(rollout.folder.restoring)


def abort(rollout: Rollout, confirm: Callable[[str], None]) -> None:
    """Give up an unfinished restore, and start the members on their old data."""
    folder = rollout.folder
    behind = [host for host in folder.hosts if folder.missed_abort(host).exists()]
    if unfinished := Unfinished.read(folder):
        _inspect(rollout)
        confirm(_question(rollout, rollout.members.health(), "the data before the restore"))
        for host in folder.hosts:
            note = folder.missed_abort(host)
            missed = folder.missed_restore(host)
            earlier = note.read_text().split() if note.exists() else []
            disk.write(note, " ".join(unfinished.labels + earlier).encode())
            if missed.exists() and missed.read_text() in unfinished.labels:
                _delete(missed)
        _delete(folder.restoring)
    elif behind:
        rollout.inspect(behind)
        if running := ", ".join(_running(rollout)):
            confirm(f"Stop {running}, and start from the data before the restore?")
    else:
        raise CommandError("no restore is unfinished")
    rollout.apply([host for host in folder.hosts if host not in rollout.skipped], aborts=True)


def _running(rollout: Rollout) -> list[str]:
    """Return the hosts whose service runs according to systemd.

    Health checks would not do: a member that does not respond to this machine may serve others.
    """
    return [host for host, state in rollout.states.items() if state.service == "running"]


def _inspect(rollout: Rollout) -> None:
    rollout.inspect(rollout.folder.hosts)
    if 2 * len(rollout.states) <= len(rollout.folder.hosts):
        raise CommandError("a restore needs most hosts, or the others could go on as a cluster")
    expiry.refuse_invalid(rollout.folder, list(rollout.states), is_restore=True)
    rollout.check()
    rollout.refuse_edits()


def _question(rollout: Rollout, health: Health, source: str) -> str:
    present = "data, which no member serves now"
    if health.healthy:
        present = f"keys at revision {health.revision}"
        with suppress(RequestError):
            present = f"{rollout.members.count_keys(min(health.healthy))} {present}"
    elif running := ", ".join(_running(rollout)):
        present = f"data. No member answers this machine, but the service runs on {running}"
    return (
        f"This replaces the cluster's {present}.\n"
        f"Stop {', '.join(rollout.states)}, set their data aside, and start from {source}?"
    )


def _delete(file: Path) -> None:
    file.unlink()
    durable.sync(file.parent)


def _revision(rollout: Rollout, host: str, label: str = "") -> int:
    """Return the revision of a host's stopped member, or of the restored copy named `label`.

    Returns 0 if the data are unreadable.
    """
    return int(rollout.step(host, "revision", label) or 0)


def _raise_revision(rollout: Rollout, backup: Backup, host: str, label: str, served: int) -> int:
    """Make sure that the restored data's revision is far above that of the old cluster.

    If it is not, the restore is redone with a larger --bump-revision.

    `served` is the old cluster's revision; if it is 0, the hosts' files are read instead. Returns
    the new revision.
    """
    old = served or max(_revision(rollout, each) for each in rollout.states)
    margin = _margin(old)
    needed = old + margin // 2
    new = _revision(rollout, host, label)
    if needed <= max(BUMP_REVISION, new):
        return new

    def prepare(bump: int) -> int:
        words = [*backup.words, f"--bump-revision={bump}"]
        _prepare(rollout, backup._replace(words=words), host, label, old)
        return _revision(rollout, host, label)

    # The restored revision must exceed `old`, the old cluster's. But --bump-revision is added to
    # the backup's revision, which is unknown here, so a bump of `old` could double the revision. So
    # restore with the margin first. If that is too low, restore again and add the shortfall.
    new = prepare(margin)
    return new if needed <= new else prepare(old - new + 2 * margin)


def _margin(old: int) -> int:
    """Return how far above the old cluster's revision `old` the restored data must lie.

    After an earlier recovery, revisions lie just behind the clock. A billion more would put the
    cluster hours ahead of the clock, and a later restore of a snapshot would begin below it.
    """
    behind = clock_revision(time.time_ns()) - old
    if old <= BUMP_REVISION or behind <= 0:
        return BUMP_REVISION
    return min(BUMP_REVISION, max(_LEAST_MARGIN, behind // 2))


def _prepare(rollout: Rollout, backup: Backup, host: str, label: str, revision: int) -> None:
    """Restore the backup into a directory beside the member's data, which proves it usable."""
    rollout.say(f"{host}: reading the backup")
    if backup.snapshot:
        found = rollout.step(
            host,
            "prepare_snapshot",
            label,
            str(revision),
            str(_margin(revision)),
            extra={"snapshot": Path(backup.snapshot)},
        )
    else:
        found = rollout.step(host, "prepare_archive", label, *backup.words)
    rollout.say(f"{host}: {found}")
