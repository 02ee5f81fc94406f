"""The flags that every command has, and the environment variables behind them."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from pykvd.common.flags.commands import Line
from pykvd.common.flags.values import (
    BOOL,
    DURATION,
    INT,
    LIST,
    PATH,
    STRING,
    FlagType,
    Option,
    Sized,
)
from pykvd.common.gotext.durations import SECOND

PREFIX = "ETCDCTL_"
#: The variable by which a shell asks for completions.
COMPLETION_VARIABLE = "_PYKVCTL_COMPLETE"
URL_VARIABLE = "PYKVD_URL"
FORMATS = ("fields", "json", "protobuf", "simple", "table")


class GlobalFlags(NamedTuple):
    """Values of the global flags; durations in nanoseconds, sizes in bytes."""

    auth_jwt_token: str
    cacert: str
    cert: str
    command_timeout: int
    debug: bool
    dial_timeout: int
    discovery_srv: str
    discovery_srv_name: str
    endpoints: list[str]
    hex: bool
    insecure_discovery: bool
    insecure_skip_tls_verify: bool
    insecure_transport: bool
    keepalive_time: int
    keepalive_timeout: int
    key: str
    max_recv_bytes: int
    max_request_bytes: int
    password: str
    proxy: str
    url: str
    user: str
    write_out: str


def _flag(names: str, kind: FlagType, default: Any, text: str) -> Option:
    return Option(names.split(), type=kind, default=default, help=text)


def _switch(name: str, text: str, *, default: bool) -> Option:
    return _flag(name, BOOL, default, text)


# The global flags, sorted by name: usage texts and the --debug listing keep this order.
GLOBAL_OPTIONS: list[Option] = [
    _flag(
        "--auth-jwt-token", STRING, "", "JWT to authenticate with, instead of --user and --password"
    ),
    _flag("--cacert", PATH, "", "verify certificates of TLS-enabled servers using this CA bundle"),
    _flag("--cert", PATH, "", "identify the client using this TLS certificate file"),
    _flag("--command-timeout", DURATION, 5 * SECOND, "timeout for short running commands"),
    _switch("--debug", "print the global flags and transport logs", default=False),
    _flag("--dial-timeout", DURATION, 2 * SECOND, "timeout for setting up a connection"),
    _flag(
        "-d --discovery-srv", STRING, "", "domain whose SRV records name the endpoints of a cluster"
    ),
    _flag("--discovery-srv-name", STRING, "", "suffix of the service name for DNS discovery"),
    _flag(
        "-C --endpoints", LIST, ["127.0.0.1:2379"], "gRPC endpoints, or a directory of pykvd.open"
    ),
    _switch("--hex", "print byte strings as hex encoded strings", default=False),
    _switch("--insecure-discovery", "accept SRV records of plain text endpoints", default=True),
    _switch(
        "--insecure-skip-tls-verify",
        "accept any server certificate (for tests only)",
        default=False,
    ),
    _switch("--insecure-transport", "use plain text where no TLS file is given", default=True),
    _flag("--keepalive-time", DURATION, 2 * SECOND, "idle time before a connection is probed"),
    _flag("--keepalive-timeout", DURATION, 6 * SECOND, "timeout for a keepalive probe"),
    _flag("--key", PATH, "", "identify the client using this TLS key file"),
    _flag("--max-recv-bytes", Sized(INT), 0, "maximum response size, in bytes (0: 2147483647)"),
    _flag("--max-request-bytes", Sized(INT), 0, "maximum request size, in bytes (0: 2097152)"),
    _flag("--password", STRING, "", "password (--user then holds the name only)"),
    _flag("--proxy", STRING, "auto", "use HTTPS_PROXY: always, never, or auto (unless it fails)"),
    _flag(
        "--url", STRING, "", "URL of pykvd.connect (default: PYKVD_URL, if no endpoints are set)"
    ),
    _flag("--user", STRING, "", "username[:password] (prompts if there is no password)"),
    _flag("-w --write-out", STRING, "simple", f"set the output format ({', '.join(FORMATS)})"),
]

#: The flags that an environment variable ETCDCTL_* can set. For --url, PYKVD_URL does that.
OPTIONS_WITH_VARIABLES = [option for option in GLOBAL_OPTIONS if option.name != "url"]


class ShadowedVariableError(Exception):
    """A flag was given although its environment variable is set; the argument is its name."""


def variable_of(option: Option) -> str:
    """Name of the environment variable behind a global flag."""
    return PREFIX + option.name.upper()


def given_globally(line: Line) -> dict[str, Any]:
    """The global flags that a command line has."""
    return {name: value for name, value in line.given.items() if name in GlobalFlags._fields}


def from_flags(values: Mapping[str, Any]) -> GlobalFlags:
    """Build the global flags from the command line's values, with defaults for missing flags."""
    defaults = {option.name: option.default for option in GLOBAL_OPTIONS}
    return GlobalFlags(**{**defaults, **values})


def from_environment(given: Mapping[str, Any], environ: Mapping[str, str]) -> dict[str, Any]:
    """Values of the variables whose flags are not in `given`.

    Unreadable values are ignored. Raises ShadowedVariableError for a flag given in both places.
    """
    values: dict[str, Any] = {}
    for option in OPTIONS_WITH_VARIABLES:
        text = environ.get(variable_of(option), "")
        if not text:
            continue
        if option.name in given:
            raise ShadowedVariableError(variable_of(option))
        try:
            values[option.name] = option.type.parse(text)
        except ValueError:
            continue
    return values


def unrecognized(environ: Mapping[str, str], *, known: frozenset[str]) -> list[str]:
    """Return the ETCDCTL_* variables that belong to no flag and are not in `known`.

    Without their values, unlike in etcdctl: one may be a password under a misspelt name.
    """
    names = known | {variable_of(option) for option in OPTIONS_WITH_VARIABLES}
    return [name for name in environ if name.startswith(PREFIX) and name not in names]
