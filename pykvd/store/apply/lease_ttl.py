"""Decides the TTL of a new lease, so that every member stores the one that its holder is told.

The minimum TTL follows from --election-timeout, in which members may differ. So the member that
proposes a grant raises the TTL to its own minimum, and marks it as final. A grant without that mark
was proposed by a release before 0.13.0, and each member raises its TTL when it applies it.

Those releases ignore the mark. They may store a longer TTL than the final one, but no shorter one.
"""

from typing import Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pykvd.common.etcd.protowire import varint
from pykvd.pb import rpc_pb2 as rpc

#: The number of the field that marks a TTL as final. It is part of the log's format. `rpc.proto`
#: does not declare it, because it is no part of the API.
_FINAL_FIELD: Final = 1000
#: That field with the value `true`.
_FINAL: Final = varint(_FINAL_FIELD << 3) + varint(1)


def settle_ttl(request: rpc.LeaseGrantRequest, minimum: int) -> None:
    """Make the TTL of a grant final, and at least `minimum` seconds; call before proposing it."""
    request.TTL = max(request.TTL, minimum)
    request.DiscardUnknownFields()
    request.MergeFromString(_FINAL)


def ttl_to_store(request: rpc.LeaseGrantRequest, minimum: int) -> int:
    """Return the TTL of a committed grant, at a member with this `minimum`, in seconds."""
    unknown = UnknownFieldSet(request)
    is_final = any(unknown[at].field_number == _FINAL_FIELD for at in range(len(unknown)))
    # An older member passes on whatever fields its client has sent, so a final TTL may be 0.
    return max(request.TTL, 1 if is_final else minimum)
