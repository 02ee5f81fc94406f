"""What `pykvctl hosts` and its scripts refuse before they change a host or the folder."""

import os
import re
import shutil
import subprocess

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning import recovering
from pykvctl.provisioning.disk import packaged
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.remote import HostError, Remote
from tests.harness.aged_folders import YESTERDAY, end_certificates
from tests.harness.files import contents
from tests.unit.pykvctl.provisioning.model import Killed, Model
from tests.unit.pykvctl.provisioning.operator import abort, almost_restore, restore_latest


@pytest.fixture
def hosts(run_hosts):
    """Runs `pykvctl hosts` on the model; returns its errors."""

    def refused(*words, stdin=b""):
        _, err, status = run_hosts(*words, stdin=stdin)
        assert status
        return err.decode()

    return refused


@pytest.mark.parametrize("answer", [b"\n", b"y\n", b"no\n"])
def test_a_restore_and_its_abort_need_confirmation(three, hosts, answer):
    assert "nothing was restored" in hosts("restore", "/archive", "--latest", stdin=answer)
    assert (three.did("stop"), three.folder.restoring.exists()) == ("", False)
    almost_restore(three)
    assert "nothing was changed" in hosts("restore", "--abort", stdin=answer)
    assert (three.did("bring_back"), three.folder.restoring.exists()) == ("", True)


@pytest.mark.parametrize("words", [["apply"], ["remove", "a"]])
def test_hosts_apply_and_remove_are_refused_while_a_restore_is_unfinished(three, hosts, words):
    almost_restore(three)
    three.steps = []
    assert "a restore is unfinished" in hosts(*words)
    assert three.steps == []


def test_resuming_a_restore_is_refused_if_the_only_host_with_the_restored_data_is_lost(three):
    almost_restore(three, "latest")
    three.lose("a")
    three.steps = []
    with pytest.raises(CommandError, match="a had the restored data"):
        restore_latest(three)
    three.hosts["a"].is_reachable, three.hosts["a"].present = True, {}  # installed anew
    with pytest.raises(CommandError, match="a had the restored data"):
        restore_latest(three)
    assert {step for _, step in three.steps} == {"check"}


def test_a_partly_aborted_restore_cannot_be_continued(three):
    almost_restore(three, "latest")
    unfinished, three.steps_left = three.folder.restoring.read_bytes(), 3
    with pytest.raises(Killed):
        abort(three)
    three.folder.restoring.write_bytes(unfinished)  # as if it was killed a moment earlier
    three.steps = []
    with pytest.raises(CommandError, match="partly aborted"):
        restore_latest(three)
    assert {step for _, step in three.steps} == {"check"}


def of_other_hosts(model):
    return Model(model.folder.path.with_name("other"), "xyz").folder


def without_keys(model):
    for host in model.hosts.values():
        del host.files["tls.key"]


def with_only_a_removed_host(model):
    model.hosts["a"].files["history"] += b"id digest b,c\n"
    for name in "bc":
        model.lose(name)


@pytest.mark.parametrize(
    ("prepare", "text"),
    [
        (lambda model: model.lose("a"), "no host has given its files"),
        (without_keys, "no host has given its files"),
        (with_only_a_removed_host, "none of b, c has given its files"),
        (of_other_hosts, "is the folder of other hosts"),
    ],
)
def test_hosts_recover_fails_if_no_host_returns_config_files_or_they_are_of_another_cluster(
    three, home, prepare, text
):
    folder = prepare(three) or three.folder
    before = contents(home)
    with pytest.raises(CommandError, match=text):
        recovering.recover(folder, three, ["a"], str)
    assert contents(home) == before


def test_hosts_recover_fails_without_a_host_argument_or_if_a_host_is_unreachable(three, hosts):
    shutil.rmtree(three.folder.path)
    assert "needs a host of the cluster" in hosts("recover")
    assert not three.folder.path.exists()
    three.lose("c")
    assert "skipped c" in hosts("recover", "a")


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("pykvd folder history 2\n", "has format 2: it needs a newer pykvctl"),
        ("something else\n", "is damaged"),
        ("pykvd folder history 1\ncut short\n", "is damaged"),
    ],
)
def test_an_unreadable_history_file_stops_apply_and_is_left_unchanged(three, hosts, content, text):
    (three.folder.admin / "history").write_text(content)
    assert text in hosts("apply")
    assert ((three.folder.admin / "history").read_text(), three.steps) == (content, [])


def test_a_missing_shared_conf_is_an_error_not_an_empty_configuration(three):
    three.folder.shared.unlink()
    with pytest.raises(CommandError, match=r"shared\.conf is missing"):
        ClusterFolder(three.folder.path, input, 1).refresh()
    assert not three.folder.shared.exists()


@pytest.fixture
def program(home, monkeypatch):
    """Puts a shell script in the place of a program."""
    (home / "bin").mkdir()
    monkeypatch.setenv("PATH", f"{home / 'bin'}:{os.environ['PATH']}")

    def write(name, script):
        (home / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (home / "bin" / name).chmod(0o700)

    return write


def test_an_ssh_login_failure_is_reported_without_prompting_for_a_sudo_password(program):
    program("ssh", "echo 'Permission denied (publickey).' >&2; exit 255")
    remote = Remote(lambda _: pytest.fail("it asks for a password"), str)
    with pytest.raises(HostError, match=r"a\.test: Permission denied"):
        remote.run("a.test", {}, "inspect")
    remote.close()


def run_script(*command):
    done = subprocess.run(["sh", *command], capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


@pytest.mark.parametrize("mode", ["check", "record"])
@pytest.mark.parametrize("name", ["history", "ca.crt"])
def test_install_script_changes_nothing_on_a_host_with_a_different_deploy_history_or_ca(
    three, home, program, name, mode
):
    program("id", "echo 0")
    given, etc = three.folder.home("a"), home / "etc/pykvd"
    script = re.sub(
        r"(?<![\w/])(?=/(etc|opt|run|var)/)", str(home), packaged("install.sh").decode()
    )
    (given / "install.sh").write_text(script)
    shutil.copytree(given, etc)
    assert run_script(given / "install.sh", "check") == (0, "")
    shutil.copy(of_other_hosts(three).home("x") / name, etc)
    before = contents(etc)
    status, errors = run_script(given / "install.sh", mode)
    assert (status, "so nothing was changed" in errors, contents(etc)) == (1, True, before)


@pytest.mark.parametrize(
    ("name", "line", "text"),
    [
        ("restoring", "", "a restore is unfinished"),
        ("shared.conf", "A=b", "init --refresh"),
        ("admin/backup.key", "ab" * 32, "init --refresh"),
        ("hosts/a/pykvd.conf", "A=b # systemd would take this for the value", "init --refresh"),
        ("hosts/a/pykvd.conf", "A=~/b", "init --refresh"),
    ],
)
def test_deploy_sh_copies_nothing_during_a_restore_or_if_edited_settings_fail_their_check(
    three, program, name, line, text
):
    program("pykvctl", 'echo "$@" >&2; exit 1')
    program("ssh", "echo copied >&2")
    script = three.folder.path / "deploy.sh"
    with (three.folder.path / name).open("a") as file:
        file.write(f"{line}\n")
    status, errors = run_script(script, "a")
    assert (status, text in errors, "copied" in errors) == (1, True, False)


@pytest.mark.slow
def test_deploy_sh_reaches_no_host_if_a_certificate_has_expired(three, program):
    program("ssh", "echo copied >&2")
    end_certificates(three.folder.path, YESTERDAY, "hosts/c")
    status, errors = run_script(three.folder.path / "deploy.sh")
    assert (status, "pykvctl init --renew" in errors, "copied" in errors) == (1, True, False)
