"""shared.conf and its copies, folders of 0.4.0, and what `pykvctl hosts` refuses without ssh."""

import shutil
import subprocess
import sys
from itertools import count
from pathlib import Path

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.release import read_release
from pykvctl.provisioning.settings import differing, parse
from pykvd.common.files import durable
from tests.harness.releases import released
from tests.harness.server import memory_directory
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def folder(tmp_path, monkeypatch) -> ClusterFolder:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(subprocess, "Popen", None)
    assert run_cli(["init", "a", "b", "c"], {}, b"")[2] == 0
    return ClusterFolder(Path("pykvd-cluster"), input, 1)


def test_shared_conf_values_are_parsed_like_a_systemd_environment_file():
    text = """A=1\n; note\n A = x y # z \r\nB='{"a": "\\n"}'\nC="$d"\nD=\n"""
    assert parse(text, "") == {"A": "x y # z", "B": '{"a": "\\n"}', "C": "$d", "D": ""}
    for line in ("A", "A=b\\", "A='b", "A= 'b", "a.b=c"):
        with pytest.raises(CommandError, match="line 1: expected"):
            parse(line, "")


def test_refresh_refuses_to_overwrite_manual_edits_in_a_hosts_generated_config_section(folder):
    file = folder.home("b") / "pykvd.conf"
    file.write_text(file.read_text().replace("RETENTION=1h", "RETENTION=2h"))
    with pytest.raises(CommandError, match="edited between BEGIN and END"):
        folder.refresh()
    file.write_text(file.read_text().partition("override it.\n")[2])
    folder.refresh()
    assert folder.settings("b")["ETCD_AUTO_COMPACTION_RETENTION"] == "1h"


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("apply d", "d is not a host"),
        ("apply --dir missing", "not a folder that init has written"),
        ("apply --dry-run --renew", "goes with neither"),
        ("install", "needs a wheel or a checkout"),
        ("install .", "neither a wheel nor a checkout"),
        ("install pykvd-1.whl", "no such file"),
        ("install pykvd-1.whl --compile", "needs a checkout"),
        ("restore", "give one of"),
        ("restore --at 999999d", "outside the years"),
        ("restore --latest", "name an archive"),
        ("restore --at never", "never"),
        ("restore --snapshot missing", "not a file"),
        ("restore --abort --latest", "takes no backup"),
        ("restore --abort", "no restore is unfinished"),
        ("recover me@a", "~/.ssh/config"),
        ("remove a b", "needs one host"),
        ("remove d", "d is not a host"),
    ],
)
def test_invalid_arguments_to_pykvctl_hosts_fail_with_the_expected_error(folder, line, text):
    _, error, status = run_cli(["hosts", *line.split()], {}, b"")
    assert status != 0
    assert text in error.decode()


def test_a_release_bundle_has_only_source_files_and_its_name_depends_on_their_content(folder):
    Path("pykvd").mkdir()
    for name in ("pyproject.toml", "pykvd/a.py", "pykvd/a.pyc"):
        Path(name).touch()
    first = read_release(Path(), is_compiled=False)
    assert first.files.keys() == {"source/pyproject.toml", "source/pykvd/a.py"}
    assert first.name != read_release(Path(), is_compiled=True).name
    Path("pykvd/a.py").write_text("changed")
    assert first.name != read_release(Path(), is_compiled=False).name


@pytest.mark.slow
def test_converting_a_0_4_0_cluster_folder_keeps_its_settings_despite_a_failure_at_any_step(
    tmp_path, monkeypatch
):
    released("0.4.0", tmp_path)
    command = [sys.executable, "-m", "pykvctl", "init", "a", "b", "--backup-to=/mnt/backups"]
    subprocess.run(command, cwd=tmp_path, env={}, check=True, capture_output=True)
    old = ClusterFolder(tmp_path / "pykvd-cluster", input, 1)
    assert not old.shared.exists()
    (old.admin / "root.password").touch()
    for host, own in (("a", "ETCD_ELECTION_TIMEOUT=2000"), ("b", "ETCD_LEADER_PRIORITY=0")):
        with (old.home(host) / "pykvd.conf").open("a") as file:
            file.write(f"AWS_REGION=x\nETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381\n{own}\n")

    def write_until_full(*args, write=durable.write_file):
        if next(left) == 0:
            raise OSError("full")
        write(*args)

    monkeypatch.setattr(durable, "write_file", write_until_full)
    for number in count():
        with memory_directory() as home:
            folder = ClusterFolder(shutil.copytree(old.path, home / "copy"), input, 1)
            left = count(number, -1)
            try:
                folder.refresh()
                break
            except OSError:
                folder.refresh()
            for host in "ab":
                changed = differing(folder.settings(host), old.settings(host))
                assert changed == {"ETCD_REQUIRE_AUTH", "pykvd.service"}
                assert folder.old_settings(host) == old.settings(host)
            assert "AWS_REGION=x" in folder.shared.read_text()
    assert number > 10
