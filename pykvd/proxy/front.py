"""`pykvd grpc-proxy start`: builds a gRPC proxy from its flags, and runs it."""

from __future__ import annotations

import asyncio
import json
import socket
from dataclasses import dataclass, replace
from pathlib import Path

from pykvd.client.aio.client import AsyncClient
from pykvd.client.errors import EtcdError
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.limits import Times
from pykvd.common import clocks
from pykvd.common.etcd import methods
from pykvd.common.files.directories import path_meant
from pykvd.common.files.oserrors import reason
from pykvd.common.logs import get_logger
from pykvd.common.status import RpcError
from pykvd.common.systemd import notify_ready
from pykvd.config.checks import check_tls_versions
from pykvd.config.errors import ConfigError
from pykvd.net.tls import TlsServer
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.inventory import check_strength
from pykvd.net.tls.self_signed import self_signed
from pykvd.net.tls.settings import TlsSettings
from pykvd.net.transport import Server as Listener
from pykvd.net.transport.limits import UNLIMITED_STREAMS, ClientLimits, Limits
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.gateway import GatewayError, discover, parse_listen_address
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.pages import ProxyPages
from pykvd.proxy.upstream import Upstream
from pykvd.proxy.upstream_tls import UpstreamTls

_log = get_logger("proxy")

#: Seconds before the proxy registers itself in the cluster again after it has lost its
#: registration.
RETRY_AFTER = 1.0
_SYNC_TIMEOUT = 5.0
_FIXTURES = ("fixtures", "proxy")
_NEED_CERTIFICATE = ("key_file", "trusted_ca_file", "client_crl_file")

_PATHS = (
    *("data_dir", "cert", "key", "cacert"),
    *("cert_file", "key_file", "trusted_ca_file", "client_crl_file"),
)


@dataclass(frozen=True, kw_only=True)
class FrontOptions:
    """The flags of `pykvd grpc-proxy start`, which its help describes."""

    listen_addr: str = "127.0.0.1:23790"
    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    advertise_client_url: str = "127.0.0.1:23790"
    discovery_srv: str = ""
    discovery_srv_name: str = ""
    insecure_discovery: bool = False
    namespace: str = ""
    resolver_prefix: str = ""
    resolver_ttl: int = 0
    metrics_addr: str = ""
    data_dir: str = "default.proxy"
    cert: str = ""
    key: str = ""
    cacert: str = ""
    insecure_skip_tls_verify: bool = False
    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""
    client_crl_file: str = ""
    auto_tls: bool = False
    self_signed_cert_validity: int = 1
    listen_cipher_suites: tuple[str, ...] = ()
    tls_min_version: str = "TLS1.2"
    tls_max_version: str = ""
    max_send_bytes: int = 1_572_864
    max_recv_bytes: int = 2**31 - 1
    max_concurrent_streams: int = UNLIMITED_STREAMS
    grpc_keepalive_min_time: float = 5.0
    grpc_keepalive_interval: float = 7200.0
    grpc_keepalive_timeout: float = 20.0
    dial_keepalive_time: float = 10.0
    dial_keepalive_timeout: float = 5.0
    endpoints_auto_sync_interval: float = 0.0
    enable_pprof: bool = False
    experimental_serializable_ordering: bool = False

    def __post_init__(self) -> None:
        for name in _PATHS:
            object.__setattr__(self, name, path_meant(getattr(self, name)))


async def start_front(stop: asyncio.Event, options: FrontOptions) -> None:
    """Run a gRPC proxy until `stop` is set. Raises GatewayError, OSError."""
    _check(options)
    if options.discovery_srv:
        found = await discover(
            options.discovery_srv,
            options.discovery_srv_name,
            options.cacert,
            insecure=options.insecure_discovery,
        )
        if not found:
            raise GatewayError("no endpoints found")
        options = replace(options, endpoints=tuple(found))
    endpoints = options.endpoints
    try:
        check_strength(_certificate_files(options))
        tls = _client_tls(options)
        upstream = _upstream(options, tls)
        serving = _server_tls(options)
        pages = ProxyPages([_http_url(each, tls) for each in endpoints], tls, serving)
    except (ValueError, ConfigError, TlsError) as error:
        raise GatewayError(str(error)) from None
    http = pages.server(profiles=options.enable_pprof)
    pages.proxy = proxy = GrpcProxy(
        upstream,
        namespace=options.namespace.encode(),
        advertised=options.advertise_client_url,
        registry=options.resolver_prefix,
        in_order=options.experimental_serializable_ordering,
        http=http,
        limits=_limits(options),
    )
    metrics = Listener(unary={}, streams={}, http=http)
    async with proxy:
        for listener, address in (
            (proxy.listener, options.listen_addr),
            (metrics, options.metrics_addr),
        ):
            if address:
                await _listen(listener, address, serving)
        tasks = (
            asyncio.ensure_future(_register(options, tls)),
            asyncio.ensure_future(_follow(upstream, options.endpoints_auto_sync_interval)),
        )
        _log.info("listening for gRPC proxy client requests", address=options.listen_addr)
        notify_ready()
        try:
            await stop.wait()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await metrics.close()
            await http.close()


def _check(options: FrontOptions) -> None:
    """Refuse an incomplete set of registration flags, with etcd's texts."""
    if options.resolver_prefix or options.resolver_ttl:
        if options.resolver_ttl < 1:
            raise GatewayError(f"invalid resolver-ttl {options.resolver_ttl}")
        if not options.resolver_prefix:
            raise GatewayError('invalid resolver-prefix ""')
        if not options.advertise_client_url:
            raise GatewayError('invalid advertise-client-url ""')


async def _listen(listener: Listener, address: str, tls: TlsServer | None) -> None:
    host, port = parse_listen_address(address)
    # An address without a host, such as `:23790`, means all interfaces.
    host = host or "0.0.0.0"  # noqa: S104 - the meaning of `:23790`
    try:
        await listener.listen_tcp(host, port, tls=None if address.startswith("http://") else tls)
    except OSError as error:
        raise GatewayError(f"listen tcp {address}: bind: {reason(error)}") from None


def _upstream(options: FrontOptions, tls: UpstreamTls | None) -> Upstream:
    times = Times(
        keepalive_interval=options.dial_keepalive_time,
        keepalive_timeout=options.dial_keepalive_timeout,
    )
    return Upstream(
        options.endpoints, tls, times, ClientLimits(max_message_bytes=options.max_recv_bytes)
    )


def _limits(options: FrontOptions) -> Limits:
    """The limits for the proxy's clients; a request too large for the members is refused here."""
    return Limits(
        max_message_bytes=options.max_send_bytes,
        max_buffered_request_bytes=max(Limits().max_buffered_request_bytes, options.max_send_bytes),
        max_concurrent_streams=options.max_concurrent_streams,
        keepalive_min_time=options.grpc_keepalive_min_time,
        keepalive_interval=options.grpc_keepalive_interval,
        keepalive_timeout=options.grpc_keepalive_timeout,
    )


def _certificate_files(options: FrontOptions) -> dict[str, str]:
    """The paths of the proxy's certificate files, by flag."""
    files = {
        "cert": options.cert,
        "cacert": options.cacert,
        "cert-file": options.cert_file,
        "trusted-ca-file": options.trusted_ca_file,
    }
    if options.auto_tls and not options.cert_file:
        files["auto-tls"] = str(Path(options.data_dir, *_FIXTURES, "cert.pem"))
    return {flag: path for flag, path in files.items() if path}


def _client_tls(options: FrontOptions) -> UpstreamTls | None:
    """The TLS settings for connections to the members. Raises ValueError, TlsError."""
    secure = any(endpoint.startswith("https:") for endpoint in options.endpoints)
    if not (secure or options.cert or options.cacert or options.insecure_skip_tls_verify):
        return None
    tls = UpstreamTls(
        ca=options.cacert or None,
        cert=options.cert or None,
        key=options.key or None,
        verify=not options.insecure_skip_tls_verify,
    )
    # Load the files now, so that an unusable file stops the start.
    tls.loaded_files()
    return tls


def _server_tls(options: FrontOptions) -> TlsServer | None:
    """The TLS settings for the proxy's listeners. Raises ConfigError, TlsError."""
    check_tls_versions(
        options.tls_min_version, options.tls_max_version, options.listen_cipher_suites
    )
    cert = options.cert_file
    key = options.key_file
    if options.auto_tls and not cert:
        host, _ = parse_listen_address(options.listen_addr)
        pair = self_signed(
            Path(options.data_dir, *_FIXTURES), [host], options.self_signed_cert_validity
        )
        cert = pair.certificate
        key = pair.key
    if not cert:
        given = [name for name in _NEED_CERTIFICATE if getattr(options, name)]
        if given:
            flag = given[0].replace("_", "-")
            raise TlsError(f"--{flag} needs --cert-file or --auto-tls: clients would not use TLS")
        return None
    settings = TlsSettings(
        cert_file=cert,
        key_file=key,
        trusted_ca_file=options.trusted_ca_file,
        crl_file=options.client_crl_file,
        self_signed=not options.cert_file,
        cipher_suites=options.listen_cipher_suites,
        min_version=options.tls_min_version,
        max_version=options.tls_max_version,
    )
    return TlsServer(settings, "client")


def _http_url(endpoint: str, tls: UpstreamTls | None) -> str:
    parsed = Endpoint.parse(endpoint)
    secure = parsed.secure if parsed.secure is not None else tls is not None
    return f"{'https' if secure else 'http'}://{parsed.authority}"


async def _follow(upstream: Upstream, interval: float) -> None:
    """Refresh the proxy's endpoints from the member list every `interval` seconds, unless 0."""
    while interval:
        await asyncio.sleep(interval)
        try:
            until = clocks.monotonic() + _SYNC_TIMEOUT
            answer = await upstream.unary(methods.MEMBER_LIST.path, b"", until)
            members = rpc.MemberListResponse.FromString(answer).members
            upstream.replace(
                url for each in members if not each.isLearner for url in each.clientURLs
            )
        except (RpcError, ValueError) as error:
            _log.warn("failed to look up the members", error=error)


async def _register(options: FrontOptions, tls: UpstreamTls | None) -> None:
    """Keep a key with the proxy's address in the cluster; its lease ends with the proxy."""
    if not options.resolver_prefix:
        return
    address = options.advertise_client_url
    metadata = json.dumps({"name": socket.gethostname()})
    value = json.dumps({"Op": 0, "Addr": address, "Metadata": metadata}, separators=(",", ":"))
    async with AsyncClient(options.endpoints, tls=tls) as client:
        while True:
            try:
                async with client.lease(options.resolver_ttl) as lease:
                    await client.put(f"{options.resolver_prefix}/{address}", value, lease=lease)
                    _log.info("registered", address=address, lease_ttl=options.resolver_ttl)
                    await lease.lost.wait()
            except EtcdError as error:
                _log.warn("failed to register", address=address, error=error)
            await asyncio.sleep(RETRY_AFTER)
