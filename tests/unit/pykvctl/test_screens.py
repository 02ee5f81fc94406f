"""Help on a terminal fits the screen, and leads to everything that it leaves out."""

import io
import re
import shlex

import pytest

from pykvctl.commands import ROOT
from pykvctl.dispatch import run
from pykvctl.options.catalog import CATALOG
from pykvctl.options.global_flags import GLOBAL_OPTIONS
from pykvctl.options.screens import COMMON
from pykvctl.terminal.streams import Streams
from tests.harness.completion import offered

GROUPS = sorted({name.split()[0] for name in CATALOG if " " in name})


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@pytest.fixture
def show(monkeypatch):
    def show(line, columns=80, output=Terminal):
        monkeypatch.setenv("COLUMNS", str(columns))
        out = output()
        assert run(line.split(), Streams(io.BytesIO(), out, io.BytesIO()), {"TERM": "xterm"}) == 0
        return re.sub(r"\x1b\[\d+m", "", out.getvalue().decode())

    return show


@pytest.mark.parametrize("line", ["", "--help", "help"])
def test_top_level_help_fits_a_24_row_terminal_and_lists_every_command_group(show, line):
    text = show(line)
    assert len(text.splitlines()) <= 23
    assert set(GROUPS) <= set(re.findall(r"\w+", text.partition("Groups of commands:")[2]))
    assert "pykvctl help --all" in text


def test_every_command_that_help_lists_as_common_is_a_real_command():
    assert {name for names in COMMON.values() for name in names} <= CATALOG.keys()


def test_the_help_of_get_fits_24_rows(show):
    assert len(show("get --help").splitlines()) <= 24
    assert show("help get") == show("get -h")


def test_each_commands_help_shows_its_flags_an_example_and_a_pointer_to_global_flags(show):
    for name in [*CATALOG, *GROUPS]:
        text = show(f"{name} --help")
        listed = set(re.findall(r"^  (?:-\w, |    )?(-[\w-]+)", text, re.MULTILINE))
        own = {each.long for each in ROOT.read(name.split()).options if each not in ROOT.params}
        assert listed == own, name
        assert "\nExample: " in text
        assert "`pykvctl options`" in text.splitlines()[-1]
        assert max(map(len, text.splitlines())) <= 80, name


def test_help_for_a_command_group_lists_its_subcommands(show):
    assert re.search(r"^  promote +Promotes", show("member"), re.MULTILINE)


@pytest.mark.parametrize("line", ["", "get -h", "options", "help --all", "backup restore -h"])
def test_help_is_rewrapped_for_a_narrow_terminal_without_losing_words(show, line):
    narrow = show(line, 44)
    assert max(map(len, narrow.splitlines())) <= 44
    assert narrow.replace(" \\\n", " ").split() == show(line, 100).replace(" \\\n", " ").split()


def test_a_help_example_wrapped_with_backslashes_is_still_the_same_shell_command(show):
    example = show("txn -h", 44).partition("Example: ")[2].partition("\n\n")[0]
    assert "\\\n" in example
    assert shlex.split(example.replace("\\\n", "")) == shlex.split(CATALOG["txn"].example)


def test_help_all_lists_every_command(show):
    text = show("help --all")
    for name, entry in CATALOG.items():
        assert (f"\n  {name}  " in text) != entry.hidden, name


@pytest.mark.parametrize("output", [Terminal, io.BytesIO])
@pytest.mark.parametrize("line", ["options", "help --all", "help get --all"])
def test_the_options_command_and_help_all_list_every_global_flag(show, line, output):
    text = show(line, output=output)
    assert [each.long for each in GLOBAL_OPTIONS if each.long not in text] == []


def test_shells_complete_the_options_command_and_help_all():
    assert list(offered("opt")) == ["options"]
    assert list(offered("help", "--al")) == ["--all"]
