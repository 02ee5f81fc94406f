"""Looks up the hosts and ports of a service in a domain's DNS SRV records (RFC 2782)."""

from __future__ import annotations

from typing import NamedTuple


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
        answer = dns.resolver.resolve(name, dns.rdatatype.SRV, search=True)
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
