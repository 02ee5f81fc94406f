"""The commands `pykvd gateway start` and `pykvd grpc-proxy start`, with the flags of etcd's."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from typing import TYPE_CHECKING, Any

from pykvd.common.certificates.pem import PemError
from pykvd.common.flags.commands import Command, Group
from pykvd.common.flags.screen import HelpScreen
from pykvd.common.flags.values import BOOL, STRING, UINT, Counted, FlagType, ListType, Option, Sized
from pykvd.common.gotext.durations import SECOND, YEAR
from pykvd.common.logs import get_logger, open_log
from pykvd.common.logs.terminal import is_started_by_person, open_terminal_log
from pykvd.common.logs.unhandled import new_event_loop
from pykvd.common.optional import warn_of_fallbacks
from pykvd.common.terminals import is_fancy
from pykvd.config.values import format_duration, parse_duration
from pykvd.proxy.front import FrontOptions, start_front
from pykvd.proxy.gateway import GatewayError, start_gateway

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    import click

_log = get_logger()


class _Seconds(FlagType):
    """The type of a proxy's flag that takes a duration with units, parsed into seconds."""

    name = "duration"

    def parse(self, text: str) -> float:
        return parse_duration(text)

    def text(self, value: float) -> str:
        return format_duration(value)


class _Several(ListType):
    """The type of a proxy's flag that takes a comma-separated list; empty items are dropped."""

    name = "list"

    def combine(self, values: Sequence[Any]) -> tuple[str, ...]:
        return tuple(filter(None, super().combine(values)))

    def text(self, value: Sequence[str]) -> str:
        return ",".join(value)


#: The type of a flag, by the Python type of its default. The only floats among the options are
#: durations.
_TYPES = {str: STRING, bool: BOOL, int: UINT, float: _Seconds(), tuple: _Several()}
#: The duration flags that etcd takes as bare numbers, each with the unit of that number.
_UNITS = {"resolver_ttl": SECOND, "self_signed_cert_validity": YEAR}


def _option(name: str, default: object, text: str, *, hidden: bool = False) -> Option:
    flag = "--" + name.replace("_", "-")
    kind = Sized(UINT) if flag.endswith("-bytes") else _TYPES[type(default)]
    if name in _UNITS:
        kind = Counted(UINT, _UNITS[name])
    return Option([flag], type=kind, default=default, help=text, hidden=hidden)


class _Start(Command):
    """The command `start` of a proxy. On a terminal, its help shows the `common` flags."""

    def __init__(
        self, name: str, *, example: str, common: Sequence[str] = (), **attributes: Any
    ) -> None:
        super().__init__(name, **attributes)
        self._example = example
        self._common = common

    def get_help(self, ctx: click.Context) -> str:
        if not (sys.stdout and is_fancy(sys.stdout, os.environ)):
            return super().get_help(ctx)
        options = [each for each in self.params if isinstance(each, Option)]
        screen = HelpScreen(os.environ)
        screen.text(self.help or "")
        screen.usage(f"{ctx.command_path} [flags]", f"{ctx.command_path} {self._example}")
        if self._common:
            screen.flags("Common flags", (each for each in options if each.name in self._common))
        else:
            screen.flags("Flags", options)
        if self._common:
            screen.text(f"`{ctx.command_path} --help | more` lists all flags.")
        return str(screen).rstrip("\n")


gateway = Group("gateway", help="Forward TCP connections to a cluster.")
grpc_proxy = Group(
    "grpc-proxy", help="Proxy a cluster's gRPC API, and coalesce identical requests."
)


def serve(
    work: Callable[[asyncio.Event], Coroutine[object, object, None]], level: str = "info"
) -> int:
    """Run `work` until SIGTERM or SIGINT sets its event; returns the exit code."""

    async def main() -> None:
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        await work(stop)

    is_readable = level == "info" and is_started_by_person()
    try:
        with (
            open_terminal_log(is_brief=False) if is_readable else open_log(level, background=True),
            asyncio.Runner(loop_factory=new_event_loop) as runner,
        ):
            runner.run(main())
    except (GatewayError, OSError, PemError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


@gateway.command(
    "start",
    cls=_Start,
    example="--endpoints n1.example:2379,n2.example:2379",
    params=[
        _option("listen_addr", "127.0.0.1:23790", "Address to listen on."),
        _option("endpoints", ("127.0.0.1:2379",), "Addresses of the members, comma-separated."),
        _option("discovery_srv", "", "Domain whose SRV records name the members."),
        _option("discovery_srv_name", "", "Suffix of the SRV service name."),
        _option("insecure_discovery", default=False, text="Accept SRV records without TLS."),
        _option("retry_delay", 60.0, "Delay before a failed endpoint is retried."),
        _option("trusted_ca_file", "", "CA bundle for discovered endpoints."),
    ],
)
def gateway_start(**options: Any) -> int:
    """Forward TCP connections to the members, TLS included."""
    return serve(lambda stop: start_gateway(stop, **options))


#: The flags of etcd's proxy that have no effect here, each with its default and the reason. Using
#: one logs a warning.
_WITHOUT_EFFECT = {
    "permit-without-stream": (False, "connections without calls are not pinged"),
    "experimental-enable-grpc-logging": (False, "calls are not logged"),
    "experimental-leasing-prefix": ("", "linearizable reads always go to the cluster"),
}
_TEXTS = {
    "endpoints": "Addresses of the members, comma-separated.",
    "listen_addr": "Address to listen on.",
    "advertise_client_url": "Address to advertise in member lists; empty for the members' own.",
    "discovery_srv": "Domain whose SRV records name the members.",
    "discovery_srv_name": "Suffix of the SRV service name.",
    "insecure_discovery": "Accept SRV records without TLS.",
    "endpoints_auto_sync_interval": "Time between two updates of the member list; 0 for never.",
    "namespace": "Prefix added to all keys.",
    "resolver_prefix": "Prefix under which the proxies of a cluster register.",
    "resolver_ttl": "TTL of a registration, in seconds.",
    "metrics_addr": "Another address for /metrics and /health.",
    "data_dir": "Where a certificate of --auto-tls is kept.",
    "cert": "Certificate to present to the members.",
    "key": "Its key.",
    "cacert": "CA of the members.",
    "insecure_skip_tls_verify": "Do not verify the members' certificates: for tests only.",
    "cert_file": "Certificate to present to clients.",
    "key_file": "Its key.",
    "trusted_ca_file": "CA bundle for client certificates.",
    "client_crl_file": "Revoked certificates of clients.",
    "auto_tls": "Generate a self-signed certificate for clients.",
    "self_signed_cert_validity": "Validity of that certificate, in years.",
    "listen_cipher_suites": "Cipher suites of TLS 1.2, by Go's names, comma-separated.",
    "tls_min_version": "Minimum TLS version for clients: TLS1.2 or TLS1.3.",
    "tls_max_version": "Maximum TLS version for clients.",
    "max_send_bytes": "Maximum size of a request to the members, in bytes.",
    "max_recv_bytes": "Maximum size of a response from the members, in bytes.",
    "max_concurrent_streams": "Maximum concurrent streams per client.",
    "grpc_keepalive_min_time": "Minimum interval between a client's pings.",
    "grpc_keepalive_interval": "Idle time after which a client is pinged; 0 for never.",
    "grpc_keepalive_timeout": "Timeout of that ping.",
    "dial_keepalive_time": "Idle time after which a member is pinged; 0 for never.",
    "dial_keepalive_timeout": "Timeout of that ping.",
    "enable_pprof": "Serve profiles at /debug/pprof/.",
    "experimental_serializable_ordering": "Keep serializable reads monotonic: never serve an "
    "older revision.",
}


@grpc_proxy.command(
    "start",
    cls=_Start,
    example="--endpoints n1.example:2379 --namespace /shop/",
    common=(
        "endpoints",
        "listen_addr",
        "namespace",
        "metrics_addr",
        "cacert",
        "cert_file",
        "debug",
    ),
    params=[
        _option("debug", default=False, text="Enable debug logging."),
        *(_option(name, getattr(FrontOptions, name), text) for name, text in _TEXTS.items()),
        *(_option(name, *rest, hidden=True) for name, rest in _WITHOUT_EFFECT.items()),
    ],
)
def grpc_proxy_start(*, debug: bool, **options: Any) -> int:
    """Answer for a cluster: watches and renewals are joined, local reads are cached."""
    given = [flag for flag in _WITHOUT_EFFECT if options.pop(flag.replace("-", "_"))]

    async def work(stop: asyncio.Event) -> None:
        for flag in given:
            _log.warn(f"--{flag} has no effect: {_WITHOUT_EFFECT[flag][1]}", flag=flag)
        warn_of_fallbacks()
        await start_front(stop, FrontOptions(**options))

    return serve(work, "debug" if debug else "info")
