"""Every duration of `pykvd`, its proxies, `pykvctl` and `Config` takes the same units.

Options are found by the words of their names and help, not by their types: a new one that speaks of
time must pass these tests, or be listed in NO_DURATIONS.
"""

import re
from datetime import timedelta

import pytest

from pykvctl.commands import ROOT
from pykvctl.tasks.revision_times import parse_time
from pykvd import Config
from pykvd.common.flags.commands import FlagError, Group
from pykvd.common.hints import hint_for
from pykvd.config import ConfigError
from pykvd.config.backup import Keep
from pykvd.config.catalog import OPTIONS
from pykvd.proxy.commands import gateway, grpc_proxy

DAY = 86_400
YEAR = 365 * DAY
NANOSECOND = 1e-9
#: A year is a whole number of every option's unit.
A_YEAR = ["365d", "52w1d", "364.5d12h", "24h52w", "525600m", "31535999s999ms999us1000ns"]
#: For the two options that cannot be so long.
SHORT = {
    "heartbeat-interval": (0.054, ["54ms", "0.054s", "0.000000625d"]),
    "election-timeout": (6.048, ["6s48ms", "0.00007d", "0.00001w"]),
}
ABOUT_TIME = re.compile(
    r"\b(time|timeout|ttl|interval|period|duration|delay|pause|wait|age|ago|every|long|retention"
    r"|keep|(milli)?seconds|minutes|hours|days|weeks|years|\d+(ms|[smhdw]))\b",
    re.IGNORECASE,
)
NO_DURATIONS = {
    "auth-token",  # tests/unit/store/auth/test_options.py has its part `ttl`
    "auto-compaction-mode",
    "backup-to",
}
#: The seconds that a bare 1 means; the other options refuse a bare number.
UNITS = {
    "auth-token-ttl": 1,
    "auto-compaction-retention": 3600,
    "days": DAY,
    "election-timeout": 0.001,
    "heartbeat-interval": 0.001,
    "proxy-dial-timeout": 0.001,
    "proxy-failure-wait": 0.001,
    "proxy-read-timeout": 0.001,
    "proxy-refresh-interval": 0.001,
    "proxy-write-timeout": 0.001,
    "resolver-ttl": 1,
    "self-signed-cert-validity": YEAR,
    "ttl": 1,
}


def is_duration(flag, type_name, text):
    if flag in NO_DURATIONS or type_name == "bool":
        return False
    return bool(ABOUT_TIME.search(f"{flag} {type_name} {text}"))


SERVER = [flag for flag, each in OPTIONS.items() if is_duration(flag, each.kind.name, each.help)]


def seconds_in(config, flag):
    if flag == "auto-compaction-retention":
        return config.compaction_retention
    if flag == "backup-keep":
        return Keep.parse(config.backup_keep).seconds
    return getattr(config, OPTIONS[flag].field_name) * UNITS.get(flag, 1)


def from_everywhere(flag, text, folder):
    """The same text as an argument, a flag, a variable and a key of a file."""
    option = OPTIONS[flag]
    yield Config(**{option.field_name: text})
    yield Config.from_args([f"--{flag}={text}"], {})
    yield Config.from_args([], {f"ETCD_{option.field_name.upper()}": text})
    if option.file_path:
        for key in reversed(option.file_path):
            text = f"{{{key}: {text}}}"
        (folder / "pykvd.yml").write_text(text)
        yield Config.from_file(str(folder / "pykvd.yml"))


@pytest.mark.parametrize("flag", SERVER)
def test_server_duration_options_accept_every_time_unit_and_a_timedelta(flag, tmp_path):
    seconds, texts = SHORT.get(flag, (YEAR, A_YEAR))
    name = OPTIONS[flag].field_name
    configs = [Config(**{name: given}) for given in (*texts, timedelta(seconds=seconds))]
    for config in (*configs, *from_everywhere(flag, texts[2], tmp_path)):
        assert seconds_in(config, flag) == pytest.approx(seconds, rel=1e-12)
        assert isinstance(OPTIONS[flag].default, type(getattr(config, name)))


@pytest.mark.parametrize("flag", SERVER)
def test_a_duration_without_a_unit_is_accepted_only_by_flags_that_have_a_default_unit(
    flag, tmp_path
):
    number = 2000 if flag == "election-timeout" else 20
    if flag in UNITS:
        for config in from_everywhere(flag, str(number), tmp_path):
            assert seconds_in(config, flag) == number * UNITS[flag]
    with pytest.raises(ConfigError) as caught:
        Config.from_args([f"--{flag}={'20x' if flag in UNITS else number}"], {})
    assert re.search(r"\dd\b", str(caught.value) + hint_for(str(caught.value)))


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("election_timeout", "1500us"),
        ("auth_token_ttl", timedelta(seconds=1.5)),
        ("auth_token_ttl", timedelta(seconds=-1)),
        ("self_signed_cert_validity", "90d"),
    ],
)
def test_a_duration_that_is_no_whole_number_of_the_options_unit_is_refused(name, given):
    with pytest.raises(ConfigError, match=f"^{name} is .*whole"):
        Config(**{name: given})


@pytest.mark.parametrize(("text", "days"), [("999999d", 999_999), ("1d0", 1), ("2d-12h", 1.5)])
def test_durations_like_1d0_and_2d_minus_12h_still_parse_as_in_earlier_releases(text, days):
    assert Keep.parse(text).seconds == days * DAY
    assert parse_time(text, 0) == -days * DAY * 10**9


@pytest.mark.parametrize(
    ("text", "seconds", "warns"),
    [
        ("3600", 3.6e-6, True),
        ("'2592000'", 0.002592, True),
        ("3600ns", 3.6e-6, False),
        ("10000000", 0.01, False),
        ("0", 0, False),
    ],
)
def test_a_small_unitless_duration_in_a_config_file_is_read_as_nanoseconds_with_a_warning(
    text, seconds, warns, tmp_path, caplog
):
    path = tmp_path / "pykvd.yml"
    path.write_text(f"remove-dead-after: {text}\nheartbeat-interval: 50")
    assert Config.from_file(str(path)).remove_dead_after == seconds
    assert len(caplog.messages) == warns
    assert bool(re.search("nanoseconds.*key=remove-dead-after.*line=1", caplog.text)) == warns


def test_an_integer_is_accepted_as_compaction_retention_but_not_as_backup_keep():
    assert Config(auto_compaction_retention=5) == Config(auto_compaction_retention="5")
    for wrong in ({"auto_compaction_retention": True}, {"backup_keep": 5}):
        with pytest.raises(TypeError, match="a timedelta"):
            Config(**wrong)


def flags_below(program, command, words=()):
    for option in command.params:
        if is_duration(option.long[2:], option.type.name, option.help):
            name = " ".join([program.name, *words, option.long])
            yield pytest.param(program, words, option, id=name)
    if isinstance(command, Group):
        for name in command.names():
            yield from flags_below(program, command.load(name), (*words, name))


@pytest.mark.parametrize(
    ("program", "words", "option"),
    [each for program in (ROOT, gateway, grpc_proxy) for each in flags_below(program, program)],
)
def test_duration_flags_of_subcommands_accept_every_time_unit(program, words, option):
    flag = option.long[2:]

    def seconds_of(text):
        value = option.type.parse(text)
        if (*words, flag) == ("backup", "prune", "keep"):
            return Keep.parse(value).seconds
        if flag == "at" or (*words, flag) == ("compaction", "keep"):
            return -parse_time(value, 0) * NANOSECOND
        return value * UNITS.get(flag, NANOSECOND if program is ROOT else 1)

    for text in A_YEAR:
        assert seconds_of(text) == pytest.approx(YEAR, rel=1e-12)
    if flag in UNITS:
        assert seconds_of("29") == seconds_of("0x1d") == 29 * UNITS[flag]
    if option.type.name != "string":
        with pytest.raises(FlagError) as caught:
            program.read([*words, option.long, "1500ms" if flag in UNITS else "29"])
        assert re.search(r"\dd\b", hint_for(caught.value.message))
