"""Where a mirror reads and writes, and whether it would read its own writes."""

import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from pykvctl.connection.client import Client
from pykvctl.connection.ranges import key_range
from pykvctl.errors import CommandError, RequestError
from pykvd.client.errors import Compacted, FutureRevision, LeaseExists, PermissionDenied
from pykvd.common.etcd.methods import LEASE_GRANT, LEASE_REVOKE, LEASE_TIME_TO_LIVE, RANGE
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

#: The TTL of the probe lease that tells two clusters apart; it matters only if revoking fails.
PROBE_TTL_S = 600
#: How many of the source's keys are looked up to judge whether the destination has a copy.
SAMPLE_KEYS = 16


@dataclass
class Route:
    """A mirror's two clusters, and its mapping of the source's `prefix` to `new_prefix`.

    Methods raise RequestError.
    """

    source: Client
    destination: Client
    prefix: bytes
    new_prefix: bytes

    def new_key(self, key: bytes) -> bytes:
        """Return the key in the destination that a key of the source is mirrored to."""
        return self.new_prefix + key[len(self.prefix) :]

    def sample(self) -> rpc.RangeResponse:
        """Read the source's first pairs; the response also has its cluster ID and revision."""
        return self.source.unary(RANGE, self._first(SAMPLE_KEYS), None)

    def lacks(self, sample: rpc.RangeResponse, revision: int) -> bool:
        """Whether the destination seems to lack the source keys written before `revision`.

        The judgement rests on the `sample` of the source's keys.
        """
        if all(pair.mod_revision >= revision for pair in sample.kvs):
            return False
        for pair in sample.kvs:
            response = self._ask_destination(rpc.RangeRequest(key=self.new_key(pair.key)))
            if response is None:
                return False
            if response.kvs and (
                pair.mod_revision >= revision or response.kvs[0].value == pair.value
            ):
                return False
        return True

    def may_list_copies(self) -> bool:
        """Whether the user may read all keys below `new_prefix` in the destination."""
        key, range_end = key_range(self.new_prefix, prefix=True)
        request = rpc.RangeRequest(key=key, range_end=range_end, limit=1, keys_only=True)
        return self._ask_destination(request) is not None

    def is_in_source(self, key: bytes) -> bool:
        """Whether a key of the destination is also one of the source's mirrored keys."""
        return key.startswith(self.prefix) and self._is_one_store

    def check_outside_source(self, key: bytes) -> None:
        """Raise CommandError if a key, or a prefix, of the destination is among the mirrored keys.

        Writing it would change the source, and the mirror would copy that change again.
        """
        if self.is_in_source(key):
            raise CommandError(
                f"source and destination are the same cluster, and the mirror of "
                f"{quote(self.prefix)} would write to {quote(key)}",
                hint="within one cluster, --dest-prefix and --bookmark must lie outside --prefix",
            )

    @cached_property
    def _is_one_store(self) -> bool:
        """Whether source and destination are one store, judged by their keys and their leases.

        Neither test is enough alone: two clusters may have the same ID and keys, and two namespaces
        the same leases.
        """
        theirs = self.source.unary(RANGE, self._first(1), None)
        try:
            ours = self._ask_destination(self._first(1, theirs.header.revision))
        except RequestError as error:
            if error.is_a(FutureRevision):
                return False
            if not error.is_a(Compacted):
                raise
            ours = None
        if ours is not None and _view(ours) != _view(theirs):
            return False
        return self._share_leases()

    def _share_leases(self) -> bool:
        """Whether a lease that is granted in the destination shows up in the source.

        Unlike the comparison in `clusters`, this test needs no permission of an administrator.
        """
        lease_id = secrets.randbits(62) + 1
        grant = rpc.LeaseGrantRequest(ID=lease_id, TTL=PROBE_TTL_S)
        try:
            self.destination.unary(LEASE_GRANT.repeated(), grant, None, may_refuse=True)
        except RequestError as error:
            # If the lease exists, an earlier attempt whose response was lost has granted it.
            if not error.is_a(LeaseExists):
                raise
        found = self.source.unary(LEASE_TIME_TO_LIVE, rpc.LeaseTimeToLiveRequest(ID=lease_id), None)
        # If the probe lease cannot be revoked, it expires by itself.
        with suppress(RequestError):
            revoke = rpc.LeaseRevokeRequest(ID=lease_id)
            self.destination.unary(LEASE_REVOKE, revoke, None, may_refuse=True)
        return found.grantedTTL > 0

    def _first(self, limit: int, revision: int = 0) -> rpc.RangeRequest:
        key, range_end = key_range(self.prefix, prefix=True)
        return rpc.RangeRequest(key=key, range_end=range_end, limit=limit, revision=revision)

    def _ask_destination(self, request: rpc.RangeRequest) -> rpc.RangeResponse | None:
        """Read from the destination; None if that is denied, since a mirror needs only to write."""
        try:
            return self.destination.unary(RANGE, request, None, may_refuse=True)
        except RequestError as error:
            if error.is_a(PermissionDenied):
                return None
            raise


def _view(response: rpc.RangeResponse) -> tuple[int, list[kvpb.KeyValue]]:
    return response.header.cluster_id, list(response.kvs)
