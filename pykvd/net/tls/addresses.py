"""Checks that a peer connects from an address in its certificate, as etcd's peer listener does."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING

from pykvd.config.values import quote
from pykvd.net.tls.certificate import parse_address
from pykvd.net.tls.errors import TlsError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.net.tls.certificate import PeerCertificate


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
    """Raise TlsError unless the address resolves to one of the names, or a name to the address.

    A wildcard can only be compared with the names of the address.
    """
    names = [name.lower().removesuffix(".") for name in names]
    if address and await _leads_back(names, address):
        return
    for name in names:
        if address and not name.startswith("*.") and address in await _addresses_of(name):
            return
    listed = " ".join(quote(name) for name in names)
    raise TlsError(f"tls: {quote(address)} does not match any of DNSNames [{listed}]")


async def _leads_back(names: list[str], address: str) -> bool:
    loop = asyncio.get_running_loop()
    try:
        found, aliases, _ = await loop.run_in_executor(None, socket.gethostbyaddr, address)
    except (OSError, UnicodeError):
        return False
    for name in (each.lower().removesuffix(".") for each in (found, *aliases)):
        if name in names:
            return True
        if any(each.startswith("*.") and name.endswith(each[1:]) for each in names):
            return True
    return False


async def _addresses_of(name: str) -> set[str]:
    try:
        found = await asyncio.to_thread(socket.getaddrinfo, name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return set()
    return {parse_address(str(each[4][0])) for each in found}
