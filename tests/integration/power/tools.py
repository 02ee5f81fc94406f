"""The scenarios of the archive and of pykvctl's commands that write files.

A result is whole or absent at every step, and there once its command has succeeded.
"""

import shutil
from pathlib import Path
from subprocess import PIPE

from pykvd.pb import rpc_pb2
from tests.harness import Forked, wait_until
from tests.harness.methods import PUT
from tests.integration.cluster.cluster import Member
from tests.integration.power.checks import check_restart
from tests.integration.power.cuts import Trial, try_cuts
from tests.integration.power.journal import Progress
from tests.integration.power.writers import Writers


def archiving(trial: Trial) -> None:
    """A member archives snapshots and changes to a directory, the last ones when it stops."""
    cluster, writers = trial.cluster, Writers(trial.cluster)
    member, archive = cluster["n1"], cluster.disks["archive"] / "backups"
    with cluster.phase("archiving"):
        cluster.spawn(member, f"--backup-to={archive}", "--backup-lag=200ms", "--backup-every=1s")
        with writers.in_background():
            writers.wait(20)
            _wait_for_snapshots(member, 2)
        writers.write("w1", 5)
        assert member.stop() == 0

    def check(progress: Progress) -> None:
        if progress.finished or any(archive.glob("*/[!.]*")):
            shutil.rmtree(member.data, ignore_errors=True)
            _pykvctl("backup", "verify", archive)
            _pykvctl("backup", "restore", archive, "--latest", *_target(member, member.data))
            # Until the member has stopped, the archive may lag.
            check_restart(cluster, progress if progress.finished else Progress())

    try_cuts(trial, check)


def commands(trial: Trial) -> None:
    """`snapshot save`, `export`, `snapshot restore` and `backup restore`."""
    cluster = trial.cluster
    member, admin, archive = cluster["n1"], cluster.disks["admin"], cluster.disks["archive"]
    files = {"snapshot save": admin / "saved.db", "export": admin / "keys.json"}
    directories = {"snapshot restore": admin / "a/data", "backup restore": admin / "b/data"}

    def run(command: str, *arguments: str | Path) -> None:
        with cluster.phase(command):
            cluster.run_python("-m", "pykvctl", *command.split(), *arguments)

    cluster.spawn(member, f"--backup-to={archive}")
    Writers(cluster).write("w1", 30)
    # An export this small stays in Python's buffer, unless that is flushed before the sync.
    cluster.call(member, PUT, rpc_pb2.PutRequest(key=b"small", value=b"value"))
    run("snapshot save", files["snapshot save"], f"--endpoints={member.endpoint}")
    run("export", "small", files["export"], f"--endpoints={member.endpoint}")
    _wait_for_snapshots(member, 1)
    assert member.stop() == 0
    run(
        "snapshot restore",
        files["snapshot save"],
        *_target(member, directories["snapshot restore"]),
    )
    run("backup restore", archive, "--latest", *_target(member, directories["backup restore"]))
    contents = {command: path.read_bytes() for command, path in files.items()}

    def check(progress: Progress) -> None:
        command = progress.phase
        result = files.get(command) or directories[command] / "member"
        if not result.exists():
            assert command not in progress.finished, f"{command} succeeded, and its result is lost"
        elif command in files:
            assert result.read_bytes() == contents[command], f"{result.name} has lost content"
        else:
            member.data = directories[command]
            check_restart(cluster, progress)

    try_cuts(trial, check)


def _wait_for_snapshots(member: Member, count: int) -> None:
    wait_until(lambda: member.log_text().count("archived a snapshot") >= count, "snapshots")


def _target(member: Member, data: Path) -> list[str]:
    return [
        f"--data-dir={data}",
        f"--name={member.name}",
        f"--initial-cluster={member.initial_cluster}",
        f"--initial-advertise-peer-urls={member.peer_url}",
    ]


def _pykvctl(*arguments: str | Path) -> None:
    process = Forked("pykvctl", [*map(str, arguments)], stdout=PIPE, stderr=PIPE)
    output = b"".join(process.communicate()).decode()
    assert process.returncode == 0, f"{' '.join(arguments[:2])} fails: {output.strip()}"
