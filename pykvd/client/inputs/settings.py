"""Checks the settings of a client, and parses its endpoints."""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.inputs import arguments
from pykvd.client.wire.carrying import carries_any_method
from pykvd.client.wire.endpoint import Endpoint, clean, split_scheme

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.client.core.steps import Signal
    from pykvd.client.wire.tls import TLS
    from pykvd.common.clocks import Duration

#: Matches a URL with no path, or with the path `/v3`. That is the path of etcd's JSON gateway,
#: which shares its host and port with the gRPC API, so such a URL is a usable endpoint too.
_URL = re.compile(r"\w+://[^/?#]*(/v3)?/*")

DEFAULT_ENDPOINT = "127.0.0.1:2379"
RECONNECT_TIMEOUT_S = 60.0
"""Seconds that a watch looks for a server before it raises Unavailable."""
PAGE_SIZE = 1000
"""Keys that a scan reads at once."""
MIRROR_BYTES = 64 << 20
"""The default size limit of a mirror, in bytes."""


def parse_endpoints(given: str | Iterable[str], tls: TLS | None = None) -> list[str]:
    """Check a list of endpoints, or one string with commas, and return them as a list."""
    texts = given.split(",") if isinstance(given, str) else arguments.several("endpoints", given)
    found = [arguments.text("endpoints", text) for text in texts]
    named = [text for text in found if clean(text)] or found  # a list may end with a comma
    try:
        return list(dict.fromkeys(_checked(text, tls) for text in named))
    except ValueError:
        # The error quotes the invalid endpoint, so replace the error if any endpoint has
        # `user:password@`. A comma or a slash in a password splits the text at the wrong place, and
        # the quote could then show a part of the password.
        if not any("@" in text for text in named):
            raise
    raise ValueError(
        "endpoints: one is not valid, and is not shown because it may have a password. Give a "
        "login as `user` and `password`"
    )


def _checked(text: str, tls: TLS | None) -> str:
    endpoint = Endpoint.parse(text)
    refuse_plain_text(text, tls)
    if endpoint.secure is not None and not endpoint.path and not _URL.fullmatch(endpoint.text):
        raise ValueError(
            f"endpoint {endpoint.text!r} has a path, which would be ignored: remove it. "
            "`client.namespace` gives keys a prefix"
        )
    return endpoint.text


def refuse_plain_text(text: str, tls: TLS | None) -> None:
    """Raise ValueError for an endpoint at which a client's TLS settings would not be used."""
    if tls is None or split_scheme(shown := clean(text))[0] != "http":
        return
    from pykvd.client.wire.tls import FlagTls  # noqa: PLC0415 - most clients do without

    if isinstance(tls, FlagTls):
        return
    raise ValueError(
        f"endpoint {shown!r} is plain text, but the client has TLS settings: write https://, "
        "or leave those settings out"
    )


def make_engine(
    endpoints: list[str],
    *,
    user: str | None,
    password: str | None,
    timeout: Duration,
    max_request_bytes: int,
    sync_interval: Duration | None,
    wait_for_server: bool,
    signal: Callable[[], Signal],
    transport: object = None,
    tracing: bool = False,
    tls: TLS | None = None,
) -> Engine:
    """Create a client's engine; raises a TypeError or ValueError that names a bad argument."""
    if (user is None) != (password is None):
        raise ValueError("user: goes together with password")
    login = None
    if user is not None and password is not None:
        login = arguments.text("user", user), arguments.text("password", password)
    if sync_interval is not None:
        sync_interval = arguments.seconds("sync_interval", sync_interval)
    needs_tls = tls is not None or all(split_scheme(each)[0] == "https" for each in endpoints)
    make = Engine
    if arguments.flag("tracing", tracing):
        from pykvd.client.core.tracing import TracingEngine  # noqa: PLC0415 - an extra

        make = TracingEngine
    engine = make(
        Pool(endpoints, waits=wait_for_server, logs=True, needs_tls=needs_tls),
        login=login,
        timeout=arguments.seconds("timeout", timeout),
        max_request_bytes=arguments.integer("max_request_bytes", max_request_bytes, 1),
        sync_interval=sync_interval,
        signal=signal,
        identifies=transport is None or partial(carries_any_method, transport),
    )
    engine.user = lambda: user or (tls._common_name() if tls else "")
    return engine


def check_tls(tls: TLS | None) -> None:
    """Read the TLS files now, so that their errors show when the client is created."""
    if tls is not None:
        from pykvd.client.wire.tls import TLS  # noqa: PLC0415 - most clients do without

        if not isinstance(tls, TLS):
            raise TypeError(f"tls: expected TLS, got {type(tls).__name__}")
        _ = tls.context


def locate(text: str, tls: TLS | None) -> tuple[Endpoint, TLS | None]:
    """Parse an endpoint and choose its TLS settings: its scheme decides, else `tls` does."""
    endpoint = Endpoint.parse(text)
    if endpoint.secure is False:
        return endpoint, None
    if endpoint.secure and tls is None:
        from pykvd.client.wire.tls import TLS  # noqa: PLC0415 - most clients do without

        return endpoint, TLS()
    return endpoint, tls
