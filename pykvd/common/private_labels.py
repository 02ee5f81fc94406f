"""Finds and replaces the labels of metrics whose values only root may see while auth is on.

These are the prefixes of quotas and the Common Names of clients' certificates. Others see a code.
"""

import hmac
import re
from collections.abc import Callable

from pykvd.common.gotext.quoting import unquote

#: What each code begins with.
CODE_START = "code-"
_CODE_DIGITS = 12
_LABEL = re.compile(r'\{(prefix|common_name)="((?:[^"\\]|\\.)*)')


def private_labels(metrics: str) -> set[tuple[str, str]]:
    """Return name and value of each private label in Prometheus' text format, still escaped."""
    return set(_LABEL.findall(metrics))


def replace_private(metrics: str, new_value: Callable[[str], str]) -> str:
    """Replace the value of each private label."""
    return _LABEL.sub(lambda found: f'{{{found[1]}="{new_value(found[2])}', metrics)


def code_of(secret: bytes, value: str) -> str:
    """Return the code for a label's value. Without `secret`, nobody can test a guess of it."""
    return CODE_START + hmac.digest(secret, value.encode(), "sha256").hex()[:_CODE_DIGITS]


def prefix_of(value: str) -> bytes:
    """Decode a key prefix from a metric's label, where it is Go-quoted and then escaped again."""
    return unquote(re.sub(r"\\(.)", r"\1", value).encode())
