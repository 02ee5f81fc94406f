"""Matches a host with a certificate's names as `VerifyHostname` of Go's crypto/x509 does.

OpenSSL refuses `pod.service` for `*.service`, a final dot, and an underscore under a wildcard.
"""

import ipaddress
import re
from collections.abc import Iterable
from typing import Any, Final

from pykvd.common.certificates.tls_checks import Connection, refusal

#: The verification error codes for a wrong name or address, from OpenSSL's x509_vfy.h.
_HOSTNAME_MISMATCH = 62
_IP_ADDRESS_MISMATCH = 64
_HOST: Final = re.compile(rb"\w[\w-]*(\.\w[\w-]*)*\.?")


def is_valid_for(host: str, dns_names: Iterable[str], ip_addresses: Iterable[str]) -> bool:
    """Whether a certificate's alternative names match `host`.

    A `*` stands for one whole label, which must be the leftmost.
    """
    if address := parse_address(host):
        return address in map(parse_address, ip_addresses)
    wanted = _lower(host)
    matching = {wanted} - {b"", b"."}
    if _HOST.fullmatch(wanted):
        bare = wanted.removesuffix(b".")
        matching.add(bare)
        if parent := bare.partition(b".")[2]:
            matching.add(b"*." + parent)
    return not matching.isdisjoint(map(_lower, dns_names))


def parse_address(text: str) -> str:
    """The shortest form of an IP address, without brackets and zone; "" for anything else."""
    if ":" not in text and text.strip("[].0123456789"):
        return ""
    try:
        address = ipaddress.ip_address(text[1:-1] if text[:1] + text[-1:] == "[]" else text)
    except ValueError:
        return ""
    mapped = getattr(address, "ipv4_mapped", None)
    return str(mapped or address).partition("%")[0]


def _lower(name: str) -> bytes:
    """Lower-case only a name's ASCII letters: `str.lower` would turn the Kelvin sign into a k."""
    return name.encode(errors="surrogatepass").lower()


def check_name(connection: Connection) -> None:
    """Raise OpenSSL's own error unless the server's certificate has the name that was dialled."""
    if not connection.context.check_hostname:
        return
    host = (connection.server_hostname or "") + getattr(connection, "final_dot", "")
    fields: Any = connection.getpeercert() or {}
    alternatives = fields.get("subjectAltName", ())
    names = [value for kind, value in alternatives if kind == "DNS"]
    if not names and connection.context.hostname_checks_common_name:
        subject = (pair for part in fields.get("subject", ()) for pair in part)
        names = [value for key, value in subject if key == "commonName"]
    if is_valid_for(host, names, (value for kind, value in alternatives if kind == "IP Address")):
        return
    text = f"mismatch, certificate is not valid for '{host}'."
    if parse_address(host):
        raise refusal(_IP_ADDRESS_MISMATCH, f"IP address {text}")
    raise refusal(_HOSTNAME_MISMATCH, f"Hostname {text}")
