"""Looks up the hosts and ports of a service in a domain's DNS SRV records (RFC 2782)."""

from __future__ import annotations

import re
from contextlib import suppress
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.files.text import text_of
from pykvd.common.sockets.hostport import is_ip

if TYPE_CHECKING:
    from dns.resolver import Resolver

#: A domain that DNS can have, or the root.
_DOMAIN = re.compile(r"\.|(?!.{254})([\w-]{1,63}(\.|$))+", re.ASCII)


class LookupFailed(Exception):  # noqa: N818 - Python has a LookupError of its own
    """Raised when a DNS lookup finds no SRV records; the text is that of Go's resolver."""


class Host(NamedTuple):
    """The host name and port from one SRV record; the name is absolute, without its final dot."""

    name: str
    port: int

    def url(self, scheme: str) -> str:
        """Return the server's URL with the given scheme."""
        return f"{scheme}://{self.name}:{self.port}"


def lookup(service: str, domain: str) -> list[Host]:
    """Return the servers in a TCP service's SRV records, ordered by priority and weight.

    A domain without a final dot is completed from `search` of resolv.conf, as in Go. Blocks for
    some seconds at worst. Raises LookupFailed.
    """
    # dnspython is imported only here, because it is seldom used and slow to import.
    import dns.exception  # noqa: PLC0415
    import dns.name  # noqa: PLC0415
    import dns.rdatatype  # noqa: PLC0415
    import dns.resolver  # noqa: PLC0415

    name = f"_{service}._tcp.{domain}"
    try:
        resolver = dns.resolver.default_resolver or _system_resolver()
        answer = resolver.resolve(name, dns.rdatatype.SRV, search=True)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        raise LookupFailed(f"lookup {name}: no such host") from None
    except (dns.exception.DNSException, UnicodeError) as error:
        reason = "i/o timeout" if isinstance(error, dns.exception.Timeout) else "no such host"
        if isinstance(error, dns.resolver.NoNameservers):
            reason = "server misbehaving"
        raise LookupFailed(f"lookup {name}: {reason}") from None
    # An SRV record whose target is "." means that the domain lacks the service (RFC 2782).
    records = [record for record in answer if record.target != dns.name.root]
    if not records:
        raise LookupFailed(f"lookup {name}: no such host")
    records.sort(key=lambda record: (record.priority, -record.weight))
    return [Host(record.target.to_text(omit_final_dot=True), record.port) for record in records]


def _system_resolver() -> Resolver:
    from dns.resolver import NoResolverConfiguration, Resolver  # noqa: PLC0415 - slow to import

    with suppress(OSError):
        return resolver_from(Path("/etc/resolv.conf").read_bytes())
    # Windows has no such file: dnspython finds its name servers in the registry.
    with suppress(NoResolverConfiguration):
        return Resolver()
    return resolver_from(b"")


def resolver_from(resolv_conf: bytes) -> Resolver:
    """Make a resolver from the content of resolv.conf, skipping what the C library skips.

    dnspython by itself refuses the whole file for one such line. Without a name server the local
    one is asked (resolv.conf(5)).
    """
    from dns.resolver import Resolver  # noqa: PLC0415 - slow to import

    servers: list[str] = []
    lines = []
    for line in text_of(resolv_conf).split("\n"):
        keyword, *values = re.split("[#;]", line)[0].split() or [""]
        if keyword == "nameserver":
            servers += filter(is_ip, values[:1])
        elif keyword in {"search", "domain"}:
            lines.append(" ".join([keyword, *filter(_DOMAIN.fullmatch, values)]))
        elif keyword == "options":
            lines.append(" ".join([keyword, *values]))
    lines += [f"nameserver {each}" for each in servers or ["127.0.0.1"]]
    resolver = Resolver(configure=False)
    resolver.read_resolv_conf(StringIO("\n".join(lines)))
    resolver.timeout = max(resolver.timeout, 1)
    return resolver


def lookup_clients(domain: str, suffix: str) -> dict[str, list[Host]]:
    """Return the client endpoints in a domain's SRV records by URL scheme, https first.

    Raises LookupFailed if there are no records for either scheme.
    """
    found = {}
    failures = []
    for service, scheme in (("etcd-client-ssl", "https"), ("etcd-client", "http")):
        try:
            found[scheme] = lookup(with_suffix(service, suffix), domain)
        except LookupFailed as error:
            failures.append(str(error))
    if not found:
        raise LookupFailed(f"dns lookup errors: {' and '.join(failures)}")
    return found


def with_suffix(service: str, suffix: str) -> str:
    """Append the suffix, if any, that tells several clusters in one domain apart."""
    return f"{service}-{suffix}" if suffix else service
