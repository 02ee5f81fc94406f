"""Limits of message sizes: --max-request-bytes, and the limits derived from it.

A request travels as a gRPC message or as JSON, and then inside a message between members.
"""

from typing import Final

#: The highest --max-request-bytes: larger entries would delay heartbeats so long that the cluster
#: elects a new leader.
MAX_REQUEST_BYTES: Final = 64 << 20
#: etcd logs a warning if --max-request-bytes is above this many bytes.
RECOMMENDED_REQUEST_BYTES: Final = 10 << 20
#: A message between members has at most this many bytes in addition to its largest entry.
PEER_OVERHEAD_BYTES: Final = 1 << 20
#: Added to --max-request-bytes for gRPC messages and watch fragments, as in etcd.
GRPC_OVERHEAD_BYTES: Final = 512 * 1024
#: Bytes for a JSON request's other fields and white space, beside its largest value.
_JSON_OVERHEAD_BYTES: Final = 64 << 10


def message_bytes(max_request_bytes: int) -> int:
    """The size in bytes of the largest gRPC message that a client may send."""
    return max_request_bytes + GRPC_OVERHEAD_BYTES


def json_bytes(max_request_bytes: int) -> int:
    """The size in bytes of the largest JSON request; base64 makes values a third longer."""
    return message_bytes(max_request_bytes) * 4 // 3 + _JSON_OVERHEAD_BYTES
