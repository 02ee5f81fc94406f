"""Reads the Common Name of a certificate (RFC 5280, section 4.1; DER is in ITU-T X.690).

`ssl` parses only the other end's certificate, and `pykvd-client` does not have `cryptography`.
"""

import base64
import re
from typing import Final, NamedTuple

_BLOCK: Final = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END")
_VERSION_TAG: Final = 0xA0
#: The subject follows the serial number, the algorithm, the issuer and the validity.
_SUBJECT_INDEX: Final = 4
#: 2.5.4.3
_COMMON_NAME_OID: Final = b"\x55\x04\x03"
#: By tag: TeletexString, UniversalString and BMPString. The other strings are UTF-8 or ASCII.
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
#: Set in the first byte of a length if its other bits count the bytes that follow.
_LONG_LENGTH: Final = 0x80


class _Element(NamedTuple):
    tag: int
    content: bytes


def common_name(pem: bytes) -> str:
    """That of the first certificate; of several the last, as in Go. Empty if none can be read."""
    try:
        certificate = _elements(base64.b64decode(_BLOCK.findall(pem)[0]))[0]
        signed = _elements(certificate.content)[0]
        fields = [each for each in _elements(signed.content) if each.tag != _VERSION_TAG]
        return _last_common_name(fields[_SUBJECT_INDEX])
    except (IndexError, ValueError):
        return ""


def _last_common_name(subject: _Element) -> str:
    name = ""
    for part in _elements(subject.content):
        for attribute in _elements(part.content):
            oid, value = _elements(attribute.content)
            if oid.content == _COMMON_NAME_OID:
                name = value.content.decode(_ENCODINGS.get(value.tag, "utf-8"))
    return name


def _elements(data: bytes) -> list[_Element]:
    """Split DER into its outermost elements; raises ValueError if it is cut off."""
    elements = []
    while data:
        tag, length = data[:2]
        start = 2
        if length & _LONG_LENGTH:
            start += length - _LONG_LENGTH
            length = int.from_bytes(data[2:start])
        if start + length > len(data):
            raise ValueError("an element is cut off")
        elements.append(_Element(tag, data[start : start + length]))
        data = data[start + length :]
    return elements
