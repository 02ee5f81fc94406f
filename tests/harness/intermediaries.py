"""The programs that deployments put between clients and members: proxies and load balancers.

nginx and HAProxy run with the settings that docs/proxies.md shows; only the addresses differ.
"""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import StrEnum, auto
from pathlib import Path
from typing import Final, Literal

import pytest

from tests.harness import stray
from tests.harness.forked import Forked
from tests.harness.ports import free_port
from tests.harness.server import Kind, Server, memory_directory, newest_etcd, running
from tests.harness.slow_link import SlowLink, slow_link
from tests.harness.wait import wait_until

MANUAL = Path(__file__).parents[2] / "docs" / "proxies.md"
#: The manual's lines for the members, and the address at which its proxies listen.
_MEMBER_LINES = re.compile(r"(^.*10\.0\.0\.\d:2379.*\n)+", re.MULTILINE)
_LISTEN_ADDRESS = "0.0.0.0:23790"
#: What Debian's nginx.conf has around a site, for one process that writes only into its folder.
_NGINX_CONF = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body;
    fastcgi_temp_path fastcgi;
    proxy_temp_path proxy;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
{site}
}}
"""


class Intermediary(StrEnum):
    """A program that passes clients' calls on to members."""

    GATEWAY = auto()
    GRPC_PROXY = auto()
    ETCD_PROXY = auto()
    """The `grpc-proxy` of `newest_etcd`."""
    NGINX = auto()
    """With `grpc_pass`: it ends HTTP/2 connections, and chooses a member for each call."""
    HAPROXY = auto()
    """In TCP mode: it chooses a member for each connection."""


#: Stands in for an intermediary in `running_behind`. It is no program, and leads to one member.
SLOW_LINK: Final = "slow_link"
Between = Intermediary | Literal["slow_link"] | None


@dataclass(frozen=True)
class Front:
    """A running intermediary. Clients connect to `endpoint`."""

    endpoint: str
    process: subprocess.Popen[bytes] | Forked
    log_path: Path


@contextmanager
def in_front_of(
    members: Sequence[str],
    intermediary: Intermediary,
    *flags: str,
    edit: Callable[[str], str] = str,
) -> Iterator[Front]:
    """Run an intermediary for the members at these `host:port`; `flags` end its command line.

    `edit` changes the manual's settings. The test is skipped if the program is not installed.
    """
    port = free_port()
    address = f"127.0.0.1:{port}"
    with memory_directory() as home:
        program, *arguments = [*_command(intermediary, members, address, home, edit), *flags]
        log_path = home / "stderr.log"
        process: subprocess.Popen[bytes] | Forked
        with log_path.open("wb") as log:
            if program == "pykvd":
                process = Forked(program, arguments, stdout=log.fileno(), stderr=log.fileno())
            else:
                command = [_installed(program), *arguments]
                process = subprocess.Popen(command, stdout=log, stderr=log, cwd=home)
        try:
            wait_until(lambda: process.poll() is not None or _accepts(port), intermediary)
            assert process.poll() is None, log_path.read_text()
            yield Front(address, process, log_path)
        finally:
            process.kill()
            process.wait()
            if program == "pykvd":
                stray.check_output(log_path.read_text())


class _ServerBehind(Server):
    """A server whose `endpoint` is that of an intermediary. Its `url` is still its own."""

    front: Front | SlowLink

    @property
    def endpoint(self) -> str:
        return self.front.endpoint

    @property
    def url(self) -> str:
        return f"http://{super().endpoint}"


@contextmanager
def running_behind(intermediary: Between, kind: Kind) -> Iterator[Server]:
    """Like `running`, but the server's `endpoint` leads through an intermediary, if one is given.

    The intermediary keeps running while a test stops or restarts the server.
    """
    with ExitStack() as stack:
        if intermediary is None:
            yield stack.enter_context(running(kind))
            return
        server = _ServerBehind(kind, stack.enter_context(memory_directory()))
        stack.callback(server.kill)
        server.start()
        member = f"127.0.0.1:{server.client_port}"
        if intermediary == SLOW_LINK:
            server.front = stack.enter_context(slow_link(member))
        else:
            server.front = stack.enter_context(in_front_of([member], intermediary))
        yield server


def _command(
    intermediary: Intermediary,
    members: Sequence[str],
    address: str,
    home: Path,
    edit: Callable[[str], str],
) -> list[str]:
    """The command line of an intermediary. A file of settings is written into `home`."""
    start = ["start", f"--endpoints={','.join(members)}", f"--listen-addr={address}"]
    settings = home / "settings.conf"
    match intermediary:
        case Intermediary.GATEWAY:
            return ["pykvd", "gateway", *start]
        case Intermediary.GRPC_PROXY:
            return ["pykvd", "grpc-proxy", *start]
        case Intermediary.ETCD_PROXY:
            _, etcd = newest_etcd()
            return [*etcd.command, "grpc-proxy", *start, f"--advertise-client-url={address}"]
        case Intermediary.NGINX:
            site = edit(_settings_of_the_manual("nginx", members, address))
            settings.write_text(_NGINX_CONF.format(site=site))
            return ["nginx", "-p", str(home), "-c", str(settings)]
        case Intermediary.HAPROXY:
            settings.write_text(edit(_settings_of_the_manual("haproxy", members, address)))
            return ["haproxy", "-db", "-f", str(settings)]


def _settings_of_the_manual(language: str, members: Sequence[str], address: str) -> str:
    """The manual's block in this language, with the addresses of a test."""
    (block,) = re.findall(f"```{language}\n(.*?)```", MANUAL.read_text(), re.DOTALL)

    def member_lines(found: re.Match[str]) -> str:
        first = found[0].splitlines(keepends=True)[0]
        return "".join(
            first.replace("10.0.0.1:2379", member).replace("m1", f"m{number}")
            for number, member in enumerate(members, 1)
        )

    assert _LISTEN_ADDRESS in block
    return _MEMBER_LINES.sub(member_lines, block.replace(_LISTEN_ADDRESS, address))


def _installed(program: str) -> str:
    """The path of a program. Debian has nginx and HAProxy in a folder that only root searches."""
    found = shutil.which(program, path=os.pathsep.join([os.environ["PATH"], "/usr/sbin"]))
    if found is None:
        pytest.skip(f"{program} is not installed (.ci/programs)")
    return found


def _accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
