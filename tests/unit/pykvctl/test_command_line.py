"""The rules of the command line: flags, prefixes, unknown words, usage texts, exit statuses."""

import pytest

from pykvctl.commands import ROOT
from pykvctl.commands.retired import Retired
from pykvctl.options.command import Command, Group
from pykvd.common.flags.commands import FlagError
from pykvd.common.flags.values import BOOL, INT, LIST, STRING, Option
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.transcript import without_hint
from tests.unit.pykvctl.invoking import cli

FLAGS = Command(
    "any",
    params=[
        Option(["-w", "--write-out"], type=STRING),
        Option(["--rev"], type=INT),
        Option(["--hex"], type=BOOL),
        Option(["-i", "--interactive"], type=BOOL),
        Option(["-p"], type=BOOL),
        Option(["--endpoints"], type=LIST),
    ],
)


@pytest.mark.parametrize(
    ("words", "values", "args"),
    [
        (["k", "--rev", "3"], {"rev": 3}, ["k"]),
        (["--rev=3", "k"], {"rev": 3}, ["k"]),
        (["-w", "json", "k"], {"write_out": "json"}, ["k"]),
        (["-wjson", "k"], {"write_out": "json"}, ["k"]),
        (["-w=json"], {"write_out": "json"}, []),
        (["-iwjson"], {"interactive": True, "write_out": "json"}, []),
        (["--hex", "k"], {"hex": True}, ["k"]),
        (["--hex=false", "k"], {"hex": False}, ["k"]),
        (["--hex", "false"], {"hex": True}, ["false"]),
        (["--write-out=a=b"], {"write_out": "a=b"}, []),
        (["--write-out", "--rev"], {"write_out": "--rev"}, []),
        (["--write-out="], {"write_out": ""}, []),
        (["--write-out", "--hex"], {"write_out": "--hex"}, []),
        (["-w", "--", "--hex"], {"write_out": "--", "hex": True}, []),
        (["-pi", "k"], {"p": True, "interactive": True}, ["k"]),
        (["-", ""], {}, ["-", ""]),
        (["--endpoints=a,b", "--endpoints", "c"], {"endpoints": ["a", "b", "c"]}, []),
        (["--rev=1", "--rev=0x10"], {"rev": 16}, []),
        (["k", "--", "--rev", "-5"], {}, ["k", "--rev", "-5"]),
    ],
)
def test_command_line_words_are_split_into_flag_values_and_arguments(
    words: list[str], values: dict[str, object], args: list[str]
) -> None:
    line = FLAGS.read(words)
    assert (line.given, line.args) == (values, args)


def test_flag_parsing_records_how_many_arguments_precede_the_double_dash() -> None:
    assert FLAGS.read(["a", "--", "b", "--"]).dash == 1
    assert FLAGS.read(["a"]).dash is None


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["--bogus"], "unknown flag: --bogus"),
        (["--bogus", "--rev=x"], "unknown flag: --bogus"),
        (["-i-"], "unknown shorthand flag: '-' in --"),
        (["--write"], "unknown flag: --write"),
        (["-z"], "unknown shorthand flag: 'z' in -z"),
        (["-5"], "unknown shorthand flag: '5' in -5"),
        (["-endpoints=x"], "unknown shorthand flag: 'e' in -endpoints=x"),
        (["-iz"], "unknown shorthand flag: 'z' in -z"),
        (["--rev"], "flag needs an argument: --rev"),
        (["-w"], "flag needs an argument: 'w' in -w"),
        (["--=x"], "bad flag syntax: --=x"),
        (["---x"], "bad flag syntax: ---x"),
        (
            ["--rev=x"],
            'invalid argument "x" for "--rev" flag: strconv.ParseInt: parsing "x": invalid syntax',
        ),
        (
            ["--hex=x"],
            'invalid argument "x" for "--hex" flag: strconv.ParseBool: parsing "x": invalid syntax',
        ),
        (
            ["-i=x"],
            (
                'invalid argument "x" for "-i, --interactive" flag: '
                'strconv.ParseBool: parsing "x": invalid syntax'
            ),
        ),
    ],
)
def test_malformed_flags_raise_flag_error_with_the_expected_text(
    words: list[str], complaint: str
) -> None:
    with pytest.raises(FlagError) as caught:
        FLAGS.read(words)
    assert str(caught.value) == complaint


@pytest.mark.parametrize("later", ["--rev=1", "--bogus"])
def test_of_several_invalid_flags_the_first_is_reported(later: str) -> None:
    with pytest.raises(FlagError, match='invalid argument "x"'):
        FLAGS.read(["--rev=x", later])


@pytest.mark.parametrize(
    ("words", "path", "given", "args"),
    [
        ("get k", "get", {}, ["k"]),
        ("ge k", "get", {}, ["k"]),
        ("-w json get k", "get", {"write_out": "json"}, ["k"]),
        ("--hex get k", "get", {"hex": True}, ["k"]),
        ("--rev 3 get k", "get", {"rev": 3}, ["k"]),
        ("--hex=true mem li", "member list", {"hex": True}, []),
        ("endpoint --cluster status", "endpoint status", {"cluster": True}, []),
        ("compact 5", "compaction", {}, ["5"]),
        ("", "", {}, []),
        ("-- get", "", {}, ["get"]),
        ("-w get get get", "get", {"write_out": "get"}, ["get"]),
    ],
)
def test_words_resolve_to_their_command_with_its_flags_and_arguments(
    words: str, path: str, given: object, args: list[str]
) -> None:
    line = ROOT.read(words.split())
    assert (line.command_path, line.given, line.args) == (f"pykvctl {path}".strip(), given, args)


@pytest.mark.parametrize("word", ["bogus", "\u2013endpoints=x", "\u2013version", "lz", "m"])
def test_an_unknown_command_exits_with_1_an_error_and_a_usage_hint(word: str) -> None:
    out, err, status = cli(word)
    assert (out, status) == ("", 1)
    lines = err.splitlines()
    assert lines[0] == f'Error: unknown command "{word}" for "pykvctl"'
    assert lines[-1] == "Run 'pykvctl --help' for usage."


def test_similar_commands_are_suggested() -> None:
    _, err, _ = cli("gett")
    assert "\nDid you mean this?\n\tget\n\n" in err


def test_a_bad_flag_is_named_on_standard_error() -> None:
    out, err, status = cli("get", "k", "--bogus")
    assert (out, status) == ("", 1)
    assert err == "Error: unknown flag: --bogus\nRun 'pykvctl get --help' for usage.\n"


def test_a_misspelt_flag_gets_a_did_you_mean_suggestion() -> None:
    _, err, _ = cli("get", "k", "--prefx")
    assert "\nDid you mean this?\n\t--prefix\n\n" in err


@pytest.mark.parametrize("word", ["version", "--version", "-v"])
def test_the_version_command_and_the_version_flag_both_print_the_version(word: str) -> None:
    out, _, status = cli(word)
    assert out.startswith("pykvctl version: ")
    assert status == 0


@pytest.mark.parametrize("words", [[], ["member"], ["get", "-h"], ["help"]])
def test_asking_for_usage_prints_it_and_exits_with_0(words: list[str]) -> None:
    out, err, status = cli(*words)
    assert out.startswith("NAME:\n")
    assert (err, status) == ("", 0)


def test_top_level_help_lists_every_command_except_the_obsolete_ones() -> None:
    out, _, _ = cli("--help")
    for name in ROOT.names():
        node = ROOT.load(name)
        leaves = [f"{name} {leaf}" for leaf in node.names()] if isinstance(node, Group) else [name]
        assert all((f"\n\t{leaf}\t" in out) != isinstance(node, Retired) for leaf in leaves)


def test_every_command_has_a_short_help_text() -> None:
    nodes: list[Command | Group] = [ROOT.load(name) for name in ROOT.names()]
    for node in nodes:
        assert node.short_help
        if isinstance(node, Group):
            nodes += [node.load(name) for name in node.names()]


def test_the_version_command_ignores_the_output_format_and_extra_arguments() -> None:
    out, err, status = cli("-w", "json", "version", "extra")
    assert out.splitlines()[1].startswith("API version: 3.")
    assert (err, status) == ("", 0)


@pytest.mark.parametrize(
    ("words", "text", "status"),
    [
        ("get k -w yaml", "unsupported output format", 4),
        ("get k --endpoints=", "etcdclient: no available endpoints", 2),
        ("get k --cert=", "empty string is passed to --cert option", 128),
        ("get k --cacert=nosuch.pem", "open nosuch.pem: no such file or directory", 128),
        ("get k --order=sideways", "bad sort order sideways", 4),
        ("get k --min-mod-rev=5 --max-mod-rev=3", "getMinModRev(=5) > getMaxModRev(=3)", 4),
        ("lease grant abc", 'bad TTL (strconv.ParseInt: parsing "abc": invalid syntax)', 128),
        ("move-leader", "move-leader command needs 1 argument", 128),
        ("member list --consistency=x", 'unknown consistency flag "x"', 4),
    ],
)
def test_invalid_commands_fail_with_their_error_and_status_without_a_server(
    words: str, text: str, status: int
) -> None:
    out, err, got = cli(*words.split())
    assert (out, without_hint(err.encode()).decode(), got) == ("", f"Error: {text}\n", status)


def test_setting_both_a_flag_and_its_environment_variable_is_a_fatal_error() -> None:
    _, err, status = cli("get", "k", "-w", "json", environ={"ETCDCTL_WRITE_OUT": "json"})
    assert '"level":"fatal"' in err
    assert '"environment-variable":"ETCDCTL_WRITE_OUT"' in err
    assert status == 1


def test_environment_variables_are_applied_and_unknown_ones_are_reported() -> None:
    environ = {"ETCDCTL_ENDPOINTS": "", "ETCDCTL_WRITE_OUT": "nope", "ETCDCTL_NOSUCH": "1"}
    _, err, status = cli("get", "k", environ=environ)
    assert '"msg":"unrecognized environment variable"' in err
    assert '"environment-variable":"ETCDCTL_NOSUCH"}' in err
    assert err.splitlines()[-2] == "Error: unsupported output format"
    assert status == 4


def test_an_unreachable_server_gives_one_log_line_and_one_error() -> None:
    words = ["--endpoints=127.0.0.1:1", "--command-timeout=1s", "get", "k"]
    out, err, status = cli(*words)
    log, error = err.splitlines()
    assert "dial tcp 127.0.0.1:1: connect: connection refused" in log
    assert (out, error, status) == ("", "Error: context deadline exceeded", 1)


def test_a_lack_of_memory_while_a_command_is_loaded_gives_no_traceback(monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("pykvctl.dispatch.ROOT.read", refuse)
    assert run_cli(["snapshot", "save", "file"], {}) == (b"", b"Error: out of memory\n", 1)
