"""How deeply messages may nest: one limit for JSON, gRPC requests, the log and replies."""

from typing import Final

MAX_MESSAGE_DEPTH: Final = 100
"""The deepest nesting of protobuf messages, the outermost included.

The limit of protobuf for Python, Java and Rust: they cannot read a deeper request or reply.
"""

MAX_NESTED_TRANSACTIONS: Final = 48
"""The deepest nesting of transactions, the outermost not counted.

The most whose reply stays within `MAX_MESSAGE_DEPTH`: each costs it two messages (`ResponseOp`,
`TxnResponse`), and the innermost Range three more below the outermost `TxnResponse`.
"""

NESTING_TEXT: Final = f"transactions nest more than {MAX_NESTED_TRANSACTIONS} levels deep"
"""The error text for a deeper request, with the code INVALID_ARGUMENT."""
