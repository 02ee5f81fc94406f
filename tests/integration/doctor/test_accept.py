"""`doctor --accept` keeps a check's warnings out of the exit status, and nothing else."""

import json
import re
from pathlib import Path

import pytest

from tests.harness import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import BY_LOAD, troubles
from tests.integration.pykvctl.runner import run_cli

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def endpoint():
    """A server of which the checks `exposure` and `durability` warn."""
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        public = f"http://0.0.0.0:{free_port()}"
        member.flags += (f"--listen-client-urls={member.url},{public}", "--unsafe-no-fsync")
        member.start()
        yield member.endpoint


def examine(endpoint, *flags):
    """The exit status and the checks that have warned, whatever the machine's load is."""
    words = [f"--endpoints={endpoint}", "--dial-timeout=20s", "doctor", "-w", "json", *flags]
    out, _, status = run_cli([*words, f"--accept={','.join(BY_LOAD)}"], {})
    return status, {each["check"] for each in troubles(json.loads(out))}


@pytest.mark.parametrize(
    ("flags", "status"),
    [("", 1), ("--accept exposure", 1), ("--accept exposure --accept durability", 0)],
)
def test_accepted_warnings_are_shown_and_only_the_others_count(endpoint, flags, status):
    assert examine(endpoint, *flags.split()) == (status, {"exposure", "durability"})


def test_a_critical_finding_of_an_accepted_check_counts():
    status, checks = examine(f"127.0.0.1:{free_port()}", "--accept=leader", "--accept=members")
    assert status == 2
    assert "leader" in checks


def test_an_unknown_check_is_refused_with_the_names_of_all_checks(endpoint):
    out, error, status = run_cli([f"--endpoints={endpoint}", "doctor", "--accept=exposed"], {})
    assert (out, status) == (b"", 128)
    assert re.search(rb'"exposed" is none of alarms, .* exposure, ', error)


@pytest.mark.parametrize(
    "file", ["deploy/docker-compose.yml", "deploy/docker-compose.cluster.yml", "docs/deploying.md"]
)
def test_the_doctor_as_shown_for_compose_accepts_a_port_on_all_addresses(endpoint, file):
    (flags,) = re.findall(r"pykvctl doctor ([^`\n]*)", (ROOT / file).read_text())
    assert examine(endpoint, *flags.split(), "--accept=durability")[0] == 0
