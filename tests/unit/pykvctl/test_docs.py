"""What teaches the commands is complete: help, the catalogue, the reference pages."""

import re

import pytest

from pykvctl.commands import ROOT
from pykvctl.options.catalog import CATALOG, TOPICS
from pykvctl.options.command import Command, Group
from pykvctl.options.summaries import SUMMARIES
from pykvctl.options.usage import leaves
from pykvd.config.catalog import FLAGS
from scripts.cli_docs import REFERENCE, pages
from tests.unit.pykvctl.invoking import cli

COMMANDS = dict(leaves(ROOT))
RETIRED = ["mkdir", "setdir", "updatedir", "rmdir", "exec-watch"]


def test_every_command_has_a_help_entry_under_a_known_topic() -> None:
    assert COMMANDS.keys() == CATALOG.keys()
    assert {entry.topic for entry in CATALOG.values()} == set(TOPICS)


def test_the_committed_reference_pages_match_the_generated_pages() -> None:
    for path, text in pages().items():
        assert path.read_text() == text, "run `make generate`"


def test_the_generated_command_summaries_match_the_current_command_definitions() -> None:
    assert SUMMARIES == COMMANDS, "run `make generate`"


def test_a_server_option_is_named_as_flag_variable_and_argument() -> None:
    page = (REFERENCE / "flags.md").read_text()
    assert "- `--max-txn-ops`, `ETCD_MAX_TXN_OPS`, `max_txn_ops: int` (`128`): " in page


def test_the_help_of_a_flag_without_a_default_shows_none() -> None:
    assert "--bump-revision=\t" in cli("snapshot", "restore", "--help")[0]


def test_every_flag_is_on_a_reference_page() -> None:
    page = (REFERENCE / "flags.md").read_text()
    assert [flag for flag in FLAGS if f"`--{flag}`" not in page] == []
    page = (REFERENCE / "commands.md").read_text()
    shared = page.partition("\n### ")[0]
    for name in COMMANDS:
        section = page.partition(f"\n### {name}\n")[2].partition("\n### ")[0]
        listed = re.findall(r"^ +(?:-\w, )?(--[\w-]+)", cli(*name.split(), "-h")[0], re.MULTILINE)
        assert {flag for flag in listed if f"{flag}`" not in section + shared} == {"--help"}


@pytest.mark.parametrize("name", COMMANDS)
def test_each_example_parses_as_a_valid_call_of_its_command(name: str) -> None:
    """Each calls a command that exists, with flags that it has."""
    words = CATALOG[name].example.rpartition("pykvctl ")[2].rstrip(")").split()
    line = ROOT.read(words)
    assert isinstance(line.command, Command), line.command_path
    assert name in RETIRED or line.command_path == f"pykvctl {name}"


def test_help_shows_topics_and_examples() -> None:
    out, _, status = cli("help")
    assert status == 0
    for topic in TOPICS:
        assert f"\n{topic.upper()}:\n" in out
    for name in COMMANDS:
        is_listed = f"\n\t{name}\t" in out
        assert is_listed == (name not in RETIRED), name
    out, _, _ = cli("history", "--help")
    assert "\nEXAMPLE:\n\tpykvctl history /app/color\n" in out


@pytest.mark.parametrize("name", RETIRED)
def test_a_hidden_etcd_v2_command_fails_and_suggests_its_replacement(name: str) -> None:
    _, err, status = cli(name, "a")
    assert status == 1
    assert re.match(f"Error: {name} is a command of etcd v2: .*`pykvctl ", err)


def test_an_ambiguous_command_abbreviation_prefers_etcdctl_commands_to_pykvctl_only_commands() -> (
    None
):
    """A beginning of a name is completed among etcdctl's commands first."""
    own = [name for name in ROOT.names() if name not in ROOT.extra]
    for name in own:
        for end in range(1, len(name)):
            fitting = [each for each in own if each.startswith(name[:end])]
            if len(fitting) == 1 and name[:end] not in ROOT.extra:
                found = ROOT.get_command(None, name[:end])
                assert isinstance(found, Command | Group)
                assert found.name == name
    found = ROOT.get_command(None, "hist")
    assert found is not None
    assert found.name == "history"
