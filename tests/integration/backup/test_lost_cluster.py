"""A cluster of --join does not found itself empty beside an archive that has its keys."""

import re
import shlex
from contextlib import suppress

import pytest

import pykvd.backup
from tests.harness import wait_until
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import forming, wait_voters  # noqa: F401
from tests.integration.pykvctl.runner import run_cli


def archive_to(cluster, place):
    for member in cluster:
        member.expected = 3
        member.flags = (*member.flags, f"--backup-to={place}", "--initial-cluster-token=shop")


def has_keys(archive):
    with suppress(pykvd.backup.ArchiveError):
        return any(each.last > 1 for each in pykvd.backup.list(archive))


def refusing_member(cluster):
    for member in cluster:
        member.spawn()
    wait_until(lambda: len(cluster.running) < 3, "a member to exit", 60)
    (founder,) = set(cluster) - set(cluster.running)
    assert founder.wait_exit() == 1
    return founder


@pytest.mark.parametrize("command", ["restore", pytest.param("retire", marks=pytest.mark.long)])
def test_the_founder_exits_and_its_advice_works(forming, tmp_path, command):  # noqa: F811
    archive_to(forming, tmp_path / "archive")
    forming.start()
    put(forming["n1"], b"key", b"value")
    wait_until(lambda: has_keys(tmp_path / "archive"), "a backup")
    for member in forming:
        member.kill()
        member.wipe()
    founder = refusing_member(forming)
    words = re.findall(f"`pykvctl (backup {command} [^`]*)`", founder.log_text())[0]
    assert run_cli(shlex.split(words), {})[2] == 0
    founder.spawn()
    for member in forming:
        member.wait_ready()
    wait_voters(forming, ["n1", "n2", "n3"])
    expected = b"value" if command == "restore" else None
    assert [get(member, b"key") for member in forming] == [expected] * 3

    # One member that has lost its data still joins.
    forming["n3"].kill()
    forming["n3"].wipe()
    forming["n3"].start()
    wait_voters(forming, ["n1", "n2", "n3"])


def test_the_founder_exits_if_the_archive_cannot_be_listed(forming, tmp_path):  # noqa: F811
    (tmp_path / "archive").symlink_to(tmp_path / "archive")
    archive_to(forming, tmp_path / "archive")
    assert "--backup-to cannot be listed" in refusing_member(forming).log_text()
