"""The values of counters: decimal text of a signed 64-bit number."""

import re
from typing import Final

from pykvd.common.status import NOT_A_NUMBER, OVERFLOW, Code, RpcError

_DECIMAL: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_INT64: Final = range(-(2**63), 2**63)


def added(value: bytes, amount: bytes) -> int:
    """Return the sum of two counter values that are given as decimal text; raises RpcError."""
    total = _number(value) + _number(amount)
    if total not in _INT64:
        raise RpcError(Code.OUT_OF_RANGE, OVERFLOW)
    return total


def _number(text: bytes) -> int:
    if _DECIMAL.fullmatch(text) and (number := int(text)) in _INT64:
        return number
    raise RpcError(Code.FAILED_PRECONDITION, NOT_A_NUMBER)
