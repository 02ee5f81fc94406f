"""Reads the Common Name of a certificate (RFC 5280, section 4.1; DER is in ITU-T X.690).

`ssl` parses only the other end's certificate. `cryptography` would do, but the client needs this
module: `pykvd-client` would gain that large dependency, and each client 115 ms of imports.
"""

import base64
import re
from typing import Final, NamedTuple

_BLOCK: Final = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END")
_VERSION_TAG: Final = 0xA0
#: The position of a certificate's subject, after the serial number, the algorithm, the issuer and
#: the validity.
_SUBJECT_INDEX: Final = 4
#: The object identifier of the Common Name, 2.5.4.3, in DER.
_COMMON_NAME_OID: Final = b"\x55\x04\x03"
#: The text encodings of TeletexString, UniversalString and BMPString, by DER tag. All other string
#: types are UTF-8 or ASCII.
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
#: This bit in the first byte of a DER length means that the other bits count the length's further
#: bytes.
_LONG_LENGTH: Final = 0x80


class _Element(NamedTuple):
    tag: int
    content: bytes


def common_name(pem: bytes) -> str:
    """Return the Common Name of the first certificate in `pem`, or "" if none can be read.

    If the subject has several Common Names, the last one counts, as in Go.
    """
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
