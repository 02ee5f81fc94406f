"""The commands `pykvd gateway start` and `pykvd grpc-proxy start`, with the flags of etcd's."""

from __future__ import annotations

import asyncio
import signal
import sys
from typing import TYPE_CHECKING, Any

import click
import uvloop

from pykvd.common.logs import get_logger, open_log
from pykvd.config.values import format_duration, parse_duration
from pykvd.proxy.front import FrontOptions, start_front
from pykvd.proxy.gateway import GatewayError, start_gateway

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

_log = get_logger()


class Duration(click.ParamType[float]):
    """A duration as Go writes it, in seconds."""

    name = "duration"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Parse it; click reports errors."""
        try:
            return parse_duration(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Several(click.ParamType[tuple[str, ...]]):
    """A list with commas."""

    name = "list"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Split it."""
        del param, ctx
        return tuple(part for part in str(value).split(",") if part)


def run(arguments: Sequence[str]) -> int:
    """Run a command; returns the exit code."""
    try:
        status = commands(list(arguments), prog_name="pykvd", standalone_mode=False)
    except click.ClickException as error:
        error.show()
        return 1
    except click.Abort:
        return 130
    return status if isinstance(status, int) else 0


@click.group()
def commands() -> None:
    """Proxies in front of a cluster."""


@commands.group()
def gateway() -> None:
    """Forward TCP connections to a cluster."""


def serve(
    work: Callable[[asyncio.Event], Coroutine[object, object, None]], level: str = "info"
) -> int:
    """Run `work` until SIGTERM or SIGINT sets its event; returns the exit code."""

    async def main() -> None:
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        await work(stop)

    with open_log(level), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            runner.run(main())
        except (GatewayError, OSError) as error:
            sys.stderr.write(f"{error}\n")
            return 1
    return 0


@gateway.command("start")
@click.option("--listen-addr", default="127.0.0.1:23790", show_default=True)
@click.option(
    "--endpoints",
    type=Several(),
    default="127.0.0.1:2379",
    show_default=True,
    help="Addresses of the members, with commas.",
)
@click.option("--discovery-srv", default="", help="Domain whose SRV records name the members.")
@click.option("--discovery-srv-name", default="", help="Suffix of the names of those services.")
@click.option("--insecure-discovery", is_flag=True, help="Take SRV records without TLS too.")
@click.option(
    "--retry-delay",
    type=Duration(),
    default="1m0s",
    show_default=True,
    help="Time before a failed endpoint is tried again.",
)
@click.option("--trusted-ca-file", default="", help="CA bundle for discovered endpoints.")
def gateway_start(**options: Any) -> int:
    """Forward TCP connections to the members, TLS included."""
    return serve(lambda stop: start_gateway(stop, **options))


@commands.group("grpc-proxy")
def grpc_proxy() -> None:
    """Answer for a cluster, and combine equal requests of many clients."""


#: Flags of etcd that have no effect here, and why; using them logs a warning.
_WITHOUT_EFFECT = {
    "--permit-without-stream": "connections without calls are not pinged",
    "--experimental-enable-grpc-logging": "calls are not logged",
    "--experimental-leasing-prefix": "linearizable reads always go to the cluster",
}
_TEXTS = {
    "endpoints": "Addresses of the members, with commas.",
    "listen_addr": "Address to listen on.",
    "advertise_client_url": "Address that member lists name; empty for the members' own.",
    "discovery_srv": "Domain whose SRV records name the members.",
    "discovery_srv_name": "Suffix of the names of those services.",
    "insecure_discovery": "Take SRV records without TLS too.",
    "endpoints_auto_sync_interval": "Time between two updates of the member list; 0 for never.",
    "namespace": "Prefix that all keys get.",
    "resolver_prefix": "Key below which the proxies of a cluster register.",
    "resolver_ttl": "Seconds that a registration lasts.",
    "metrics_addr": "Another address for /metrics and /health.",
    "data_dir": "Where a certificate of --auto-tls is kept.",
    "cert": "Certificate to show to the members.",
    "key": "Its key.",
    "cacert": "CA of the members.",
    "insecure_skip_tls_verify": "Do not verify the members' certificates: for tests only.",
    "cert_file": "Certificate to show to clients.",
    "key_file": "Its key.",
    "trusted_ca_file": "CA bundle for client certificates.",
    "client_crl_file": "Revoked certificates of clients.",
    "auto_tls": "Make a certificate for clients.",
    "self_signed_cert_validity": "Years that this certificate is valid.",
    "listen_cipher_suites": "Cipher suites of TLS 1.2, by Go's names, with commas.",
    "tls_min_version": "Lowest TLS version for clients: TLS1.2 or TLS1.3.",
    "tls_max_version": "Highest TLS version for clients.",
    "max_send_bytes": "Largest request that is sent to the members, in bytes.",
    "max_recv_bytes": "Largest answer that is taken from them, in bytes.",
    "max_concurrent_streams": "Calls that a client may have open at a time.",
    "grpc_keepalive_min_time": "Least time between two pings of a client.",
    "grpc_keepalive_interval": "Silence after which a client is pinged; 0 for never.",
    "grpc_keepalive_timeout": "Time for its answer.",
    "dial_keepalive_time": "Silence after which a member is pinged; 0 for never.",
    "dial_keepalive_timeout": "Time for its answer.",
    "enable_pprof": "Serve profiles below /debug/pprof/.",
    "experimental_serializable_ordering": "Never answer a serializable read from an older state "
    "than one before it.",
}
#: Flag types by the type of the default; durations are the only floats among the options.
_TYPES: dict[type, click.ParamType[Any]] = {
    str: click.STRING,
    int: click.IntRange(0),
    float: Duration(),
    tuple: Several(),
}


def _with_flags(command: Callable[..., int]) -> Callable[..., int]:
    """Add the flags of `FrontOptions`, with its defaults, and those without effect."""
    defaults = FrontOptions()
    for flag, text in _WITHOUT_EFFECT.items():
        switch = flag != "--experimental-leasing-prefix"
        command = click.option(flag, is_flag=switch, hidden=True, help=text)(command)
    for name, text in reversed(_TEXTS.items()):
        flag, default = "--" + name.replace("_", "-"), getattr(defaults, name)
        if isinstance(default, bool):
            command = click.option(flag, is_flag=True, help=text)(command)
            continue
        kind = _TYPES[type(default)]
        shown = _text(default)
        command = click.option(
            flag, type=kind, default=shown, show_default=bool(default), help=text
        )(command)
    return command


def _text(value: object) -> str:
    """Write a default as it would be given."""
    if isinstance(value, tuple):
        return ",".join(value)
    return format_duration(value) if isinstance(value, float) else str(value)


@grpc_proxy.command("start")
@click.option("--debug", is_flag=True, help="Log more.")
@_with_flags
def grpc_proxy_start(*, debug: bool, **options: Any) -> int:
    """Answer for a cluster: watches and renewals are joined, local reads are cached."""
    given = [flag for flag in _WITHOUT_EFFECT if options.pop(flag[2:].replace("-", "_"))]

    async def work(stop: asyncio.Event) -> None:
        for flag in given:
            _log.warn(f"{flag} has no effect: {_WITHOUT_EFFECT[flag]}", flag=flag[2:])
        await start_front(stop, FrontOptions(**options))

    return serve(work, "debug" if debug else "info")
