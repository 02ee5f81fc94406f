"""Finds which CAs of a trusted-CA file are in use; a rotation may have left unused CAs there."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

from pykvd.net.tls.inventory import Certificate, parse_all

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


def needed_cas(
    trusted: Iterable[bytes], own: Iterable[bytes], anchors: Iterable[bytes]
) -> list[Certificate]:
    """The CAs among `trusted` that lead from a certificate in use to its root. All are in DER.

    `own` are the certificates that this process presents. `anchors` are the CAs by which it has
    accepted clients, maybe from an earlier content of the file. If the file has a CA twice with the
    same key, only the certificate that ends last counts: OpenSSL picks a valid one.
    """
    cas = sorted(parse_all(trusted), key=lambda each: -each.expires)
    starts = [_issuer(each, cas) for each in parse_all(own)]
    starts += [_current_version(each, cas) for each in parse_all(anchors)]
    needed: list[Certificate] = []
    for start in starts:
        ca = start
        while ca is not None and ca not in needed:
            needed.append(ca)
            ca = _issuer(ca, cas)
    return needed


def _issuer(certificate: Certificate, cas: Sequence[Certificate]) -> Certificate | None:
    named = (each for each in cas if each.subject == certificate.issuer)
    return next((each for each in named if _is_signed_by(certificate, each)), None)


def _current_version(anchor: Certificate, cas: Sequence[Certificate]) -> Certificate | None:
    """Find the CA in `cas` with the subject and key of `anchor`, maybe reissued; else None."""
    named = (each for each in cas if each.subject == anchor.subject)
    return next((each for each in named if each.key == anchor.key), None)


# The result is cached, because each scrape of the metrics checks the same signatures again.
@lru_cache(maxsize=256)
def _is_signed_by(certificate: Certificate, issuer: Certificate) -> bool:
    from cryptography import exceptions, x509  # noqa: PLC0415 - heavy, and only with TLS

    signed = x509.load_der_x509_certificate(certificate.der)
    try:
        signed.verify_directly_issued_by(x509.load_der_x509_certificate(issuer.der))
    except (ValueError, TypeError, exceptions.InvalidSignature, exceptions.UnsupportedAlgorithm):
        return False
    return True
