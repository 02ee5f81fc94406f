"""What a person sees who starts a server: where it is, what to try, and when it is ready."""

from __future__ import annotations

import os
import shlex
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.api.console.address import ROOT, missing_flags
from pykvd.common.logs import printable
from pykvd.common.logs.terminal import show
from pykvd.common.sockets.hostport import join_host_port
from pykvd.common.terminals import CYAN, DIM, GREEN, styled, typed_name
from pykvd.config.urls import URL
from pykvd.net.http.hosts import is_loopback
from pykvd.net.listening import by_address

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.config import Config
    from pykvd.server.member import Server

#: Hosts that stand for all addresses of the machine, and the loopback address that each includes.
_WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound here


def show_places(server: Server, *, has_auth: bool) -> None:
    """Show the addresses of a server that listens, its data directory, and a command to try."""
    show(_table(_rows(server.config, _bound_urls(server), has_auth=has_auth)))


def show_learner(config: Config, member_id: int) -> None:
    """Say that the member does not serve yet, and what will change that."""
    if config.join:
        show("this member is a learner: waiting for the leader to promote it")
    else:
        show("this member is a learner; to let it serve, run this against a voting member:")
        show(f"  {typed_name('pykvctl')} member promote {member_id:x}")


def show_ready() -> None:
    """Show that the server is ready, and how to stop it."""
    show(f"{styled('ready to serve client requests', GREEN, os.environ)} ({_how_to_stop()})")


def _rows(config: Config, urls: Sequence[URL], *, has_auth: bool) -> list[tuple[str, str]]:
    rows = [("" if index else "Address", _described(url)) for index, url in enumerate(urls)]
    rows.append(("Data", os.path.abspath(config.data_dir)))
    # URLs without TLS come first, because a client needs no certificates for them.
    grpc_urls = sorted(_dialable(config, urls), key=lambda url: url.is_secure)
    http_urls = _dialable(config, config.listen_client_http_urls) or grpc_urls
    http_urls = [url for url in http_urls if not url.is_unix and url.port]
    if config.discovery_only:
        return rows + [("Try", f"curl '{url}/new?size=3'") for url in http_urls[:1]]
    # Without --enable-ui, the web console responds only at a loopback address, so show no other.
    if config.enable_ui is None:
        http_urls = [url for url in http_urls if is_loopback(url.host)]
    if http_urls and not missing_flags(config):
        rows.append(("Console", f"{http_urls[0]}{ROOT.rstrip('/')}"))
    if grpc_urls:
        rows.append(("Try", _command_to_try(config, grpc_urls[0], has_auth=has_auth)))
    return rows


def _described(url: URL) -> str:
    if url.is_secure or url.is_unix or is_loopback(url.host):
        return str(url)
    return f"{url} (open to other hosts, without TLS)"


def _table(rows: Sequence[tuple[str, str]]) -> str:
    lines = [
        f"  {styled(f'{label:<8}', DIM, os.environ)} {styled(printable(text), CYAN, os.environ)}"
        for label, text in rows
    ]
    return "\n".join(["", *lines, ""])


def _bound_urls(server: Server) -> list[URL]:
    """Return the URLs for clients, with the ports that the system has chosen for port 0."""
    ports = (port for _, port in server.addresses)
    urls: list[URL] = []
    for group in by_address(server.config.listen_client_urls):
        if group[0].is_unix:
            urls += group
        else:
            port = next(ports, group[0].port)
            urls += [_moved(url, url.host, port) for url in group]
    return urls


def _dialable(config: Config, urls: Sequence[URL]) -> list[URL]:
    """Return the URLs by which a client on this machine reaches the listening `urls`."""
    found = []
    for url in urls:
        # Find the advertised URLs for this port: a certificate names the advertised host, but
        # seldom the address that is bound.
        advertised = [
            each
            for each in config.advertise_client_urls
            if (each.scheme, each.port) == (url.scheme, url.port) and each.host not in _WILDCARDS
        ]
        if url.is_unix:
            found.append(URL.parse(f"{url.scheme}://{os.path.abspath(url.socket_path)}"))
        elif url.is_secure and advertised and config.cert_file:
            found.append(advertised[0])
        else:
            found.append(_moved(url, _WILDCARDS.get(url.host, url.host), url.port))
    return found


def _moved(url: URL, host: str, port: int | None) -> URL:
    return URL.parse(f"{url.scheme}://{join_host_port(host, port or 0)}")


def _command_to_try(config: Config, url: URL, *, has_auth: bool) -> str:
    words = [typed_name("pykvctl"), "put", "greeting", "hello"]
    endpoint = shlex.quote(str(url))
    # pykvctl refuses --endpoints while ETCDCTL_ENDPOINTS is set, so override the variable.
    if os.environ.get("ETCDCTL_ENDPOINTS"):
        words.insert(0, f"ETCDCTL_ENDPOINTS={endpoint}")
    elif str(url) not in {"http://localhost:2379", "http://127.0.0.1:2379"}:
        words += ["--endpoints", endpoint]
    if url.is_secure:
        words += _tls_flags(config)
    if has_auth and not (url.is_secure and config.client_cert_auth):
        words += ["--user", "root"]
    return " ".join(words)


def _tls_flags(config: Config) -> list[str]:
    # With --auto-tls, no CA has signed the server's certificate, so the client must skip verifying
    # it.
    if not config.cert_file:
        return ["--insecure-skip-tls-verify"]
    # The CA for client certificates may not have signed the server's, so trust the server's
    # certificate itself.
    flags = ["--cacert", shlex.quote(os.path.abspath(config.cert_file))]
    if config.client_cert_auth or config.trusted_ca_file:
        flags += ["--cert", "YOUR.crt", "--key", "YOUR.key"]
    return flags


def _how_to_stop() -> str:
    # `tcgetpgrp` fails if this process has no controlling terminal; then suggest `kill`.
    with suppress(OSError):
        if os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp():
            return "Ctrl-C stops it"
    return f"`kill {os.getpid()}` stops it"
