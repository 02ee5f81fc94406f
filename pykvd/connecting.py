"""`pykvd.connect`: a client of a directory or of a cluster, chosen by one URL."""

# Imports are inside the functions, so that a program loads only the client that its URL needs.
# Also, the distribution pykvd-client lacks `pykvd.daemon`.
# ruff: noqa: PLC0415

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from pykvd.client.inputs.urls import Target, target_of
from pykvd.common.lazy import require_installed

if TYPE_CHECKING:
    from pykvd.client import AsyncClient, Client
    from pykvd.client.aio.starting import AwaitableContext

C = TypeVar("C", "Client", "AsyncClient")


def connect(url: str | None = None, *, default: str | None = None) -> Client:
    """A client of the store that a URL names, so that one program runs on a directory or a cluster.

    | URL | store |
    | --- | --- |
    | `file:app.pykvd`, `file:///var/lib/app` | a directory, as with `pykvd.open` |
    | `pykvd://[user:password@]host[:port],host...` | a cluster |
    | `pykvds://...` | a cluster with TLS |

    Parameters follow a `?`, joined by `&`: `namespace`, `timeout`, for a cluster
    `wait_for_server=true`, and for TLS either `credentials` (the folder that `pykvctl auth app`
    makes) or the files `ca`, `cert` and `key`.

    Args:
        url: by default the variable `PYKVD_URL`.
        default: the URL to use if there is neither.

    Raises:
        ValueError: there is no URL, or it is empty or wrong; the text does not quote it.

    """
    target = target_of(url, default)
    if target.directory:
        _require_server()
        from pykvd.daemon import opening

        return _inside(target, opening.open(target.directory, **target.arguments))
    from pykvd.client import Client

    return _inside(target, Client(**target.arguments))


def connect_async(
    url: str | None = None, *, default: str | None = None
) -> AwaitableContext[AsyncClient]:
    """`pykvd.connect` for asyncio: await the result, or enter it with `async with`."""
    from pykvd.client.aio.starting import AwaitableContext

    target = target_of(url, default)

    if target.directory:
        _require_server()

    async def start() -> AsyncClient:
        if target.directory:
            from pykvd.daemon.aio import open_async

            return _inside(target, await open_async(target.directory, **target.arguments))
        from pykvd.client import AsyncClient

        return _inside(target, AsyncClient(**target.arguments))

    return AwaitableContext(start)


def _require_server() -> None:
    """Say what a `file:` URL needs if only pykvd-client is installed."""
    try:
        require_installed("pykvd.daemon.opening", "pykvd.open")
    except ModuleNotFoundError as error:
        text = f"a file: URL needs the server; {error}"
        raise ModuleNotFoundError(text, name=error.name) from None


def _inside(target: Target, client: C) -> C:
    """Return a client that adds the URL's namespace, if any, to the keys of `client`'s calls.

    Closing the result also closes `client`.
    """
    if not target.namespace:
        return client
    view = client.namespace(target.namespace)
    view._is_view = False
    return view
