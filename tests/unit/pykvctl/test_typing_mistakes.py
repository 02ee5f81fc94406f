"""Unknown subcommands, and flags behind typographic dashes, in the whole tree of commands."""

import io

import pytest

import pykvd
import pykvd.cli
from pykvctl.commands import ROOT
from pykvctl.commands.retired import Retired
from pykvctl.dispatch import run
from pykvctl.errors import BadArgumentsError
from pykvctl.options.catalog import CATALOG, V2
from pykvctl.options.completing import candidates
from pykvctl.options.usage import leaves
from pykvctl.terminal.streams import Streams
from pykvd.common.flags.commands import FlagError
from tests.unit.pykvctl.invoking import cli

PATHS = [name.split() for name, _ in leaves(ROOT)]
GROUPS = sorted({" ".join(path[:-1]) for path in PATHS})
EN = "\N{EN DASH}"
DASHES = "\xad\u02d7\u2010\u2011\u2012\u2013\u2014\u2015\u2043\u2212\u2500\u30fc\ufe58\ufe63\uff0d"


@pytest.mark.parametrize("group", GROUPS)
def test_a_command_group_refuses_an_unknown_subcommand(group):
    for words in (["nightly.db"], ["--hex", "nightly.db"], ["--", "nightly.db"], [""], ["-"]):
        out, err, status = cli(*group.split(), *words)
        assert (out, status) == ("", 1)
        path = f"pykvctl {group}".strip()
        assert err.startswith(f'Error: unknown command "{words[-1]}" for "{path}"\n')
    assert cli(*group.split())[1:] == ("", 0)


@pytest.mark.parametrize("group", GROUPS)
def test_a_misspelt_subcommand_gets_a_did_you_mean_suggestion(group):
    for name in ROOT.read(group.split()).command.suggested_names():
        _, err, status = cli(*group.split(), name + "q", "argument")
        assert status == 1
        assert f"Did you mean this?\n\t{name}\n" in err


def test_the_commands_of_v2_are_accepted_but_never_suggested():
    for name in (name for name, entry in CATALOG.items() if entry.topic == V2):
        assert f"\t{name}\n" not in cli(name + "q")[1]
        assert name not in dict(candidates(ROOT, [name]))
        assert cli(name, "--help")[2] == 0


def test_the_hint_for_a_timeout_of_lock_does_not_advise_the_dial_timeout():
    hint = cli("lock", "--timeout=5s", "name")[1].splitlines()[-1]
    assert hint.startswith("hint: lock waits without a limit; `timeout 10m pykvctl lock ...`")


def test_an_unknown_subcommand_without_a_close_match_lists_all_subcommands():
    _, err, _ = cli("backup", "nightly.db")
    assert all(f"\t{name}\n" in err for name in ROOT.load("backup").names())
    assert "pykvctl snapshot save" in err


@pytest.mark.parametrize(
    "path", ["discovery", "gateway", "grpc-proxy", "gateway start", "grpc-proxy start"]
)
def test_pykvd_refuses_a_misspelt_subcommand_and_a_typographic_dash(path, capfd):
    assert pykvd.cli.run(f"{path}q".split()) == 1
    assert f"Did you mean this?\n\t{path.split()[-1]}\n" in capfd.readouterr().err
    assert pykvd.cli.run([*path.split(), f"{EN}help"]) == 1


@pytest.mark.slow
def test_every_flag_written_with_a_typographic_dash_is_refused():
    for path in PATHS:
        line = ROOT.read(path)
        for flag in () if isinstance(line.command, Retired) else line.flags:
            with pytest.raises(BadArgumentsError, match=f"type {flag},"):
                ROOT.read([*path, "k", EN + flag.lstrip("-")])


@pytest.mark.parametrize(
    "rest",
    [
        *("prefix", "prefix=true", "prefix\xa0", "from-key", f"from{EN}key", "user=a:b c"),
        *("w", "w=json", "wjson", "hw", "C127.0.0.1:1", "dexample.com"),
    ],
)
def test_every_kind_of_typographic_dash_is_refused_except_after_a_double_dash(rest):
    for dash in DASHES:
        for start in (dash, dash * 2, f"{dash}-", f"-{dash}"):
            with pytest.raises((BadArgumentsError, FlagError)):
                ROOT.read(["del", "k", start + rest, "--"])
            assert ROOT.read(["del", "k", "--", start + rest]).args == ["k", start + rest]


@pytest.mark.parametrize("rest", ["", "5", "prefix", "what", "done.", "user said", " help", "=x"])
def test_an_en_dash_followed_by_text_that_is_no_flag_is_an_ordinary_argument(rest):
    assert ROOT.read(["put", "lease", EN + rest]).args == ["lease", EN + rest]


def test_a_flags_value_may_begin_with_a_typographic_dash():
    assert ROOT.read(["get", "--password", f"{EN}hex"]).given == {"password": f"{EN}hex"}


def test_the_error_for_a_typographic_dash_does_not_echo_a_password():
    _, err, status = cli("version", f"{EN}password=secret")
    assert status == 128
    assert "secret" not in err


def test_an_en_dash_flag_is_refused_in_del_txn_and_interactive_watch_and_deletes_nothing():
    with pykvd.serve() as server, server.client() as client:
        client.put("/later", "stays")
        for flag in ("prefix", "hex"):
            for words, text in [
                (f"del /app/ {EN}{flag}", ""),
                ("txn", f"\ndel /app/ {EN}{flag}\n\n\n"),
                ("watch -i", f"watch /app/ {EN}{flag}\n"),
            ]:
                streams = Streams(io.BytesIO(text.encode()), io.BytesIO(), err := io.BytesIO())
                assert run(words.split(), streams, {"ETCDCTL_ENDPOINTS": server.endpoint}) == 128
                assert f"type --{flag}," in err.getvalue().decode()
        assert client.get("/later")
