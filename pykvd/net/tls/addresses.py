"""Checks that a peer connects from an address in its certificate, as etcd's peer listener does."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.common.certificates.certificate_names import parse_address
from pykvd.common.cycles import drop_cancellation, drop_traceback
from pykvd.common.sockets.dialling import resolve
from pykvd.common.sockets.resolving import DnsError, Name, forward, reverse
from pykvd.config.values import quote
from pykvd.net.tls.errors import TlsError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.net.tls.certificate import PeerCertificate

#: Seconds after which the reverse DNS lookup of a peer begins, even if the forward lookups have not
#: ended.
FORWARD_FIRST_S = 0.5
#: The timeout of a DNS lookup, in seconds. It is shorter than the handshake's timeout, whose error
#: would not show that DNS was the cause.
LOOKUP_S = 8.0


def names_to_look_up(certificate: PeerCertificate, address: str) -> tuple[str, ...]:
    """The DNS names of which one must resolve to `address`; empty if no check is needed.

    A certificate without names is valid for any address. Raises TlsError if it has only other IP
    addresses.
    """
    if not certificate.dns_names and not certificate.ip_addresses:
        return ()
    if parse_address(address) in certificate.ip_addresses:
        return ()
    if certificate.dns_names:
        return certificate.dns_names
    valid = ", ".join(certificate.ip_addresses)
    raise TlsError(f"x509: certificate is valid for {valid}, not {address}")


async def check_names(names: Iterable[str], address: str) -> None:
    """Raise TlsError unless one of the names resolves to the address, or the address to a name.

    A wildcard can only be compared with the names of the address.
    """
    names = [name.lower().removesuffix(".") for name in names]
    errors: list[DnsError] = []
    if address and await _any_matches(names, address, errors):
        return
    listed = " ".join(quote(name) for name in names)
    why = f" ({'; '.join(map(str, errors))})" if errors else ""
    raise TlsError(f"tls: {quote(address)} does not match any of DNSNames [{listed}]{why}")


async def _any_matches(names: list[str], address: str, errors: list[DnsError]) -> bool:
    """Whether any name matches the address; all resolve at once, so none delays another."""
    exact = (name for name in names if name and not name.startswith("*."))
    forwards = [asyncio.create_task(_resolves_to(name, address, errors)) for name in exact]
    checks = [*forwards, asyncio.create_task(_reverse_matches(names, address, errors, forwards))]
    try:
        pending = set(checks)
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if any(each.result() for each in done):
                return True
        return False
    finally:
        for each in checks:
            each.cancel()
            each.add_done_callback(drop_cancellation)


async def _resolves_to(name: str, address: str, errors: list[DnsError]) -> bool:
    found = await _resolve_or_record(forward(name), errors)
    return parse_address(address) in map(parse_address, found)


async def _reverse_matches(
    names: list[str], address: str, errors: list[DnsError], forwards: list[asyncio.Task[bool]]
) -> bool:
    if forwards:
        done, _ = await asyncio.wait(forwards, timeout=FORWARD_FIRST_S)
        if any(each.result() for each in done):
            return True
    suffixes = tuple(each[1:] for each in names if each.startswith("*."))
    found = [
        each.lower().removesuffix(".")
        for each in await _resolve_or_record(reverse(address), errors)
    ]
    return any(name in names or name.endswith(suffixes) for name in found)


async def _resolve_or_record(name: Name, errors: list[DnsError]) -> list[str]:
    try:
        return await resolve(name, LOOKUP_S)
    except DnsError as error:
        drop_traceback(error)
        errors.append(error)
        return []
