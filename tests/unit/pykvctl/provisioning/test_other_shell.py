"""`hosts` and `init` beside a shell that talks to another cluster, and their advice."""

import re
import shlex
from pathlib import Path

import pytest

from pykvctl.provisioning.folder import ClusterFolder
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.model import Model
from tests.unit.pykvctl.provisioning.operator import almost_restore

STAGING = {"ETCDCTL_ENDPOINTS": "https://staging:2379"}
SOURCE = Path(__file__).parents[4] / "pykvctl"


@pytest.fixture
def three(home, monkeypatch):
    """Production, in the default folder."""
    monkeypatch.chdir(home)
    return Model(Path("pykvd-cluster"))


@pytest.fixture
def ctl(three, run_hosts):
    def run(line, environ=None):
        out, err, status = run_cli(shlex.split(line), environ or {})
        return (out + err).decode(), status

    return run


def files():
    return {each: each.read_bytes() for each in Path().rglob("*") if each.is_file()}


@pytest.mark.parametrize(
    "line",
    [
        "hosts apply --raise-level",
        "hosts install .",
        "hosts restore --latest --yes",
        "hosts remove a",
        "hosts recover",
        "init --user-cert ann",
        "init --rotate-ca",
    ],
)
def test_a_folder_that_the_shell_contradicts_is_refused_and_left_alone(three, ctl, line):
    before = files()
    said, status = ctl(line, STAGING)
    assert status == 128
    assert re.search("pykvd-cluster has the hosts a, b, c, .* staging:2379: .*--dir", said)
    assert (three.steps, files()) == ([], before)


@pytest.mark.parametrize(
    ("flags", "environ", "status"),
    [
        ("", {"PYKVD_URL": "pykvds://ann:secret@staging"}, 128),
        ("", {"ETCDCTL_ENDPOINTS": "a:12379"}, 128),
        ("", {**STAGING, "PYKVD_URL": "pykvds://a"}, 128),
        ("--endpoints=staging:2379", {}, 128),
        ("--url=pykvds://staging", {"ETCDCTL_ENDPOINTS": "a:2379"}, 128),
        ("", {}, 0),
        ("", {"ETCDCTL_ENDPOINTS": "https://gone:2379, B.:2379"}, 0),
        ("", {"ETCDCTL_ENDPOINTS": "balancer:443"}, 0),
        ("", {"ETCDCTL_ENDPOINTS": "a:2379", "PYKVD_URL": "pykvds://staging"}, 0),
        ("", {"ETCDCTL_ENDPOINTS": "pykvd-cluster"}, 0),
        ("", {"PYKVD_URL": "pykvds://a,b,c?namespace=/shop/"}, 0),
        ("", {"PYKVD_URL": "file:app.pykvd"}, 0),
        ("", {"PYKVD_URL": ""}, 0),
    ],
)
def test_only_servers_that_are_all_foreign_contradict_a_folder(three, ctl, flags, environ, status):
    (three.folder.admin / "env").write_text("export ETCDCTL_ENDPOINTS=https://balancer:443\n")
    said, found = ctl(f"init --refresh {flags}", environ)
    assert (found, "this shell" in said, "secret" in said) == (status, bool(status), False)


def test_a_new_cluster_needs_no_dir_in_the_shell_of_another(ctl, home, monkeypatch):
    (home / "new").mkdir()
    monkeypatch.chdir(home / "new")
    said, status = ctl("init n1", STAGING)
    assert (status, "this shell" in said, "--dir" in said) == (0, False, False)


def test_with_dir_the_command_goes_on_warns_and_repeats_even_the_default_folder(ctl):
    said, status = ctl("init --renew --dir pykvd-cluster", STAGING)
    assert status == 0
    assert "go to staging:2379: before the next ones, run `. pykvd-cluster/admin/env`" in said
    assert "pykvctl hosts apply --dir pykvd-cluster\n" in said


def advice(said):
    found = re.findall(r"`(pykvctl (?:hosts|init) [^`]*)`", said)
    assert found, said
    return found


def test_advice_names_the_folder(three, ctl):
    three.folder = ClusterFolder(three.folder.path.rename("my staging"), input, 1)
    flag = "--dir 'my staging'"
    said = [ctl(f"hosts recover {flag}")[0]]
    (three.folder.admin / "ca.key").unlink()
    said.append(ctl(f"hosts recover {flag}")[0])
    almost_restore(three)
    said.append(ctl(f"hosts apply {flag}")[0])
    (three.folder.admin / "history").write_text("damaged")
    said.append(ctl(f"init --refresh {flag}")[0])
    three.folder.path.rename("elsewhere")
    said.append(ctl(f"hosts apply {flag}")[0])
    assert [each for text in said for each in advice(text) if not each.endswith(flag)] == []


def test_no_source_spells_out_advice_without_the_folder():
    """Most advice needs a rare state of the hosts, so look for it in the source."""
    sources = [SOURCE / "commands/hosts.py", SOURCE / "commands/init.py"]
    sources += [*SOURCE.glob("provisioning/*.py"), *SOURCE.glob("provisioning/files/*.sh")]
    bare = []
    for file in sources:
        code = re.sub(r'(?ms)^ *""".*?"""|^ *#.*?$', "", file.read_text())
        lines = re.findall(r'(?<!")pykvctl (?:hosts|init)\b.*', code)
        bare += [each for each in lines if not re.search(r"--dir|\{dir\}|dir_flag", each)]
    assert bare == []
