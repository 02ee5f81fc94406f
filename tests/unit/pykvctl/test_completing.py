"""Completion: what is proposed, and that every proposal is accepted."""

from io import BytesIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvctl.commands import ROOT
from pykvctl.dispatch import run
from pykvctl.options.command import Group
from pykvctl.options.completing import DIRECTORIES, FILES, candidates
from pykvctl.terminal.streams import Streams
from tests.harness.completion import offered


def proposed(*words: str) -> list[str]:
    """Candidates without their summaries."""
    return [text for text, _ in candidates(ROOT, words)]


def call(*words: str) -> tuple[bytes, bytes, int]:
    """Output and status of a command line."""
    out, err = BytesIO(), BytesIO()
    status = run(words, Streams(BytesIO(), out, err), {})
    return out.getvalue(), err.getvalue(), status


def test_command_names_are_completed_from_their_prefix() -> None:
    assert proposed("endp") == ["endpoint"]
    assert set(proposed("member", "")) == {"add", "leave", "list", "promote", "remove", "update"}
    assert proposed("--endpoints", "x", "member", "li") == ["list"]
    assert proposed("mem", "re") == ["remove"]
    assert proposed("--hex", "lease", "grant", "") == []
    assert proposed() == proposed("")


def test_flag_names_are_completed_for_the_current_command() -> None:
    assert proposed("get", "--or") == ["--order"]
    assert proposed("put", "--")[:4] == [
        "--if-absent",
        "--if-value",
        "--ignore-lease",
        "--ignore-value",
    ]
    assert "--endpoints" in proposed("put", "--")
    assert proposed("endpoint", "status", "--clu") == ["--cluster"]


def test_flags_with_fixed_choices_complete_their_values() -> None:
    assert proposed("get", "-w", "") == ["fields", "json", "protobuf", "simple", "table"]
    assert proposed("get", "--write-out=j") == ["--write-out=json"]
    assert proposed("get", "--sort-by", "V") == ["VALUE", "VERSION"]
    assert proposed("check", "perf", "--load", "") == ["s", "m", "l", "xl"]
    assert proposed("get", "--lim", "") == []


def test_arguments_are_completed_only_for_commands_with_fixed_choices() -> None:
    assert proposed("completion", "b") == ["bash"]
    assert proposed("completion", "bash", "") == []
    assert proposed("help", "endp") == ["endpoint"]
    assert proposed("help", "member", "li") == ["list"]
    assert proposed("get", "--", "-") == []
    assert proposed("nothing", "") == []


def test_files_and_directories_are_proposed_only_where_a_path_is_expected() -> None:
    """Where they are expected, and nowhere else."""
    for words in (
        ["snapshot", "restore", "x"],
        ["hashkv", ""],
        ["get", "--cacert", ""],
        ["make-mirror", "--dest-key=x"],
        ["lock", "name", "./x"],
        ["watch", "k", "--", ""],
        ["watch", "k", "--", "sh", "x"],
    ):
        assert proposed(*words) == [FILES]
    assert proposed("snapshot", "restore", "--data-dir", "") == [DIRECTORIES]
    assert proposed("verify", "--wal-dir=x") == [DIRECTORIES]
    for words in (["get", ""], ["lock", ""], ["watch", "k", ""], ["snapshot", "save", "x", ""]):
        assert proposed(*words) == []


def test_shell_completion_offers_exactly_the_subcommands_of_each_group() -> None:
    """Each group proposes exactly its commands, and each of them is found under its name."""

    def walk(group: Group, path: list[str]) -> None:
        names = proposed(*path, "")
        assert names == group.suggested_names()
        for name in names:
            line = ROOT.read([*path, name])
            node = line.command
            assert (node.name, line.args) == (name, [])
            if isinstance(node, Group):
                walk(node, [*path, name])

    walk(ROOT, [])


@given(st.lists(st.text(alphabet="-=abegmtw \udcff", max_size=6), max_size=4))
def test_any_input_gets_only_candidates_that_start_with_its_last_word(words: list[str]) -> None:
    """Whatever was typed: candidates that begin like the last word."""
    last = words[-1] if words else ""
    for text in proposed(*words):
        assert text.startswith(last) or text in {FILES, DIRECTORIES}


def test_each_completion_candidate_comes_with_a_summary() -> None:
    found = offered("endpoint", "h")
    assert list(found) == ["health", "hashkv"]
    assert "_" not in found.values()  # click's sign for no summary


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ([], "accepts 1 arg(s), received 0"),
        (["bash", "zsh"], "accepts 1 arg(s), received 2"),
        (["foo"], 'invalid argument "foo" for "pykvctl completion"'),
    ],
)
def test_completion_with_wrong_arguments_fails_with_an_error(words: list[str], text: str) -> None:
    assert call("completion", *words) == (b"", f"Error: {text}\n".encode(), 1)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "powershell"])
def test_completion_prints_the_script_for_each_shell(shell: str) -> None:
    out, err, status = call("completion", shell)
    assert (err, status) == (b"", 0)
    assert f"{shell}_complete" in out.decode()
