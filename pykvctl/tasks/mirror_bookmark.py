"""What a mirror records in its destination, so that it can resume.

The bookmark has the mirror's position, and exists only once the first copy is whole. A second key,
the origin, says what is mirrored. Releases up to 0.11 wrote no origin, and read only the position.

Each transaction of the mirror succeeds only if neither key has changed. So every change is made
exactly once, also after a restart of the mirror, and even if a cancelled request arrives late.
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass

from pykvctl.connection.client import Client
from pykvctl.errors import CommandError, RequestError
from pykvd.client.errors import PermissionDenied
from pykvd.common.etcd.methods import RANGE, TXN
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

#: A mirror stores its position in the --bookmark key. A second key, named like it plus this suffix,
#: records the mirror's origin: its source cluster and prefixes.
ORIGIN_SUFFIX = b".origin"
ORIGIN_FORMAT = 1
REPEATABLE_TXN = TXN.repeated()


@dataclass(frozen=True)
class MirrorPosition:
    """A mirror's position: the next revision, and how many of its changes are applied."""

    revision: int = 0
    made: int = 0

    def encode(self) -> bytes:
        """Encode this position in the source's history as the value of the --bookmark key."""
        return f"{self.revision} {self.made}".encode()

    @classmethod
    def decode(cls, value: bytes) -> "MirrorPosition":
        """Read back what `encode` wrote. Raises TypeError or ValueError."""
        return cls(*map(int, value.split()))


@dataclass(frozen=True)
class Origin:
    """The source cluster and key prefixes of a mirror, as it records them in the destination."""

    cluster_id: str
    prefix: str
    dest_prefix: str
    dest_revision: int
    """The destination's revision before this mirror first wrote to it; only 0.12 reads it."""
    copy_revision: int = 0
    """The source's revision that is being copied; 0 once the copy is whole."""

    @property
    def prefixes(self) -> tuple[str, str]:
        """The prefix in the source, and that in the destination."""
        return self.prefix, self.dest_prefix

    def encode(self) -> bytes:
        """Return this origin as the JSON value to store in the origin's key."""
        return json.dumps({"format": ORIGIN_FORMAT, **asdict(self)}).encode()

    @classmethod
    def decode(cls, value: bytes) -> "Origin":
        """Read back what `encode` wrote. Raises ValueError."""
        match json.loads(value):
            case {
                "format": version,
                "cluster_id": str(cluster_id),
                "prefix": str(prefix),
                "dest_prefix": str(dest_prefix),
                "dest_revision": int(dest_revision),
                "copy_revision": int(copy_revision),
            } if version == ORIGIN_FORMAT:
                return cls(cluster_id, prefix, dest_prefix, dest_revision, copy_revision)
        raise ValueError("not an origin")


class Bookmark:
    """The two keys in which a mirror records its position and its origin in the destination.

    Call `read` first. Methods raise RequestError.
    """

    def __init__(self, destination: Client, key: bytes) -> None:
        self._destination = destination
        self.key = key
        self.origin_key = key + ORIGIN_SUFFIX
        self.position = MirrorPosition()
        self.origin: Origin | None = None
        #: False if the user may use the key with the mirror's position, but not the `.origin` key
        #: that records the mirror's source.
        self.keeps_origin = True
        #: The values of the mirror's position key and `.origin` key as last read or written; None
        #: for a missing key.
        self._values: dict[bytes, bytes | None] = {}

    @property
    def reached(self) -> int:
        """The source's last revision that the destination has whole or is getting; 0 if none."""
        return max(self.position.revision - 1, self.origin.copy_revision if self.origin else 0)

    def read(self) -> int:
        """Load the mirror's saved position and source, and return the destination's revision.

        Raises CommandError for a key of another program.
        """
        response = self._destination.unary(RANGE, rpc.RangeRequest(key=self.key), None)
        stored = self._values[self.key] = _value(response)
        with suppress(TypeError, ValueError):
            self.position = MirrorPosition.decode(stored or b"")
        if stored is not None and not self.position.revision:
            raise self._foreign()
        self._read_origin()
        return response.header.revision

    def _foreign(self) -> CommandError:
        return CommandError(f"{quote(self.key)} is not a bookmark of make-mirror")

    def _read_origin(self) -> None:
        # Read the `.origin` key, and test the permission to write it in the same transaction: the
        # put in the failure branch never runs, but the server checks the permissions of both
        # branches.
        request = rpc.TxnRequest(
            success=[_get(self.origin_key)], failure=[_set(self.origin_key, b"")]
        )
        try:
            response = self._destination.unary(REPEATABLE_TXN, request, None, may_refuse=True)
        except RequestError as error:
            if not error.is_a(PermissionDenied):
                raise
            self.keeps_origin = False
            return
        value = self._values[self.origin_key] = _value(response.responses[0].response_range)
        try:
            self.origin = None if value is None else Origin.decode(value)
        except ValueError:
            raise CommandError(
                f"{quote(self.origin_key)} is not the origin of a bookmark that this release knows",
                hint="choose another --bookmark",
            ) from None

    def record(self, origin: Origin, position: MirrorPosition) -> None:
        """Save the mirror's source and position; an empty `position` deletes the saved one."""
        # Overwrite the position key only if its value has the mirror's exact format. A plain number
        # also parses as a position, but may belong to another program.
        if self._values[self.key] not in (None, self.position.encode()):
            raise self._foreign()
        values = {self.key: position.encode() if position.revision else None}
        if self.keeps_origin:
            values[self.origin_key] = origin.encode()
            self.origin = origin
        self._commit([], values)
        self.position = position

    def write(self, ops: list[rpc.RequestOp], position: MirrorPosition) -> None:
        """Apply operations in one transaction, which advances the mirror to `position`."""
        values: dict[bytes, bytes | None] = {}
        if position != self.position:
            values[self.key] = position.encode()
        self._commit(ops, values)
        self.position = position

    def _commit(self, ops: list[rpc.RequestOp], values: dict[bytes, bytes | None]) -> None:
        """Apply operations and update the mirror's position and origin keys in one transaction.

        Raises CommandError if another writer has changed one of these keys.
        """
        wanted = self._values | values
        request = rpc.TxnRequest(
            compare=[_is(*each) for each in self._values.items()],
            success=[*ops, *(_set(*each) for each in values.items())],
            failure=map(_get, wanted),
        )
        response = self._destination.unary(REPEATABLE_TXN, request, None)
        if not response.succeeded:
            found = [_value(each.response_range) for each in response.responses]
            # If the keys have the new values already, an earlier attempt succeeded and its response
            # was lost.
            if found != list(wanted.values()):
                raise CommandError(f"the bookmark {quote(self.key)} was moved by another writer")
        self._values = wanted


def is_origin(value: bytes) -> bool:
    """Whether a value is the origin of some mirror."""
    try:
        Origin.decode(value)
    except ValueError:
        return False
    return True


def _value(response: rpc.RangeResponse) -> bytes | None:
    return response.kvs[0].value if response.kvs else None


def _get(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key))


def _set(key: bytes, value: bytes | None) -> rpc.RequestOp:
    if value is None:
        return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value))


def _is(key: bytes, value: bytes | None) -> rpc.Compare:
    if value is None:
        return rpc.Compare(key=key, target=rpc.Compare.VERSION, version=0)
    return rpc.Compare(key=key, target=rpc.Compare.VALUE, value=value)
