"""The hints for a person whose command finds that no server is running."""

from collections.abc import Mapping, Sequence
from importlib.util import find_spec

from pykvctl.connection.endpoints import Endpoint
from pykvd.client.wire.proxy import Router
from pykvd.common.gotext.quoting import visible
from pykvd.common.platforms import server_refusal
from pykvd.common.terminals import typed_name

#: Only these connection errors prove that nothing listens. After a timeout, a server may be slow or
#: behind a firewall.
_NO_LISTENER = ("connect: connection refused", "connect: no such file or directory")
#: The client addresses at which a server listens if it is started without flags.
_DEFAULT_ADDRESSES = frozenset({"127.0.0.1:2379", "localhost:2379"})


def no_server_hints(
    endpoints: Sequence[Endpoint], reasons: Mapping[str, str], router: Router, how_to_name: str
) -> list[str]:
    """Hints if nothing listens at any of the endpoints; `reasons` are the failures by address."""
    for endpoint in endpoints:
        if not reasons.get(endpoint.address, "").endswith(_NO_LISTENER):
            return []
        # If a proxy is in use, it may be the proxy and not the server that refused the connection.
        if any(router.routes(endpoint.locate())):
            return []
    addresses = dict.fromkeys(endpoint.address for endpoint in endpoints)
    errors = dict.fromkeys(reasons[address].rpartition(": ")[2] for address in addresses)
    # The package pykvd-client has no server that the hint could tell the user to start.
    can_serve = find_spec("pykvd.server") and not server_refusal("")
    if can_serve and not _DEFAULT_ADDRESSES.isdisjoint(addresses):
        start = f"start a server with `{typed_name('pykvd')}`"
    else:
        start = "start pykvd at that address"
    return [
        f"nothing listens at {visible(', '.join(addresses))} ({', '.join(errors)})",
        f"{start}, or choose another: {how_to_name}",
    ]
