"""Endpoints of a cluster from the SRV records of its domain (RFC 2782)."""

from pykvctl.errors import CommandError
from pykvctl.terminal.streams import Streams
from pykvd.cluster.discovery.srv import LookupFailed, lookup_clients
from pykvd.common.gotext.quoting import quote


def discover(domain: str, suffix: str, streams: Streams, *, insecure: bool) -> list[str]:
    """Look up the endpoints' URLs in a domain's DNS SRV records; encrypted ones come first.

    `suffix` is appended to the name of the service. Unless `insecure`, plain text endpoints are
    left out, with a note on standard error. CommandError if there are no records of either kind.
    """
    try:
        found = lookup_clients(domain, suffix)
    except LookupFailed as error:
        raise CommandError(str(error)) from None
    urls = [host.url(scheme) for scheme, hosts in found.items() for host in hosts]
    return urls if insecure else [url for url in urls if _is_secure(url, streams)]


def _is_secure(url: str, streams: Streams) -> bool:
    if url.startswith("https://"):
        return True
    streams.error_line(f"ignoring discovered insecure endpoint {quote(url)}")
    return False
