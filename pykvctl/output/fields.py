"""Fields output: one `"Name" : value` per line; strings quoted as Go quotes them."""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus, Printer
from pykvctl.output.rows import alarm_name, yes_no
from pykvd.common.gotext.durations import format_duration
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from pykvctl.connection.watcher import WatchUpdate
    from pykvctl.output.printer import AuthChange
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import kv_pb2 as kvpb
    from pykvd.pb import rpc_pb2 as rpc

Lines = list[str]

PERMISSION_TYPES = ("READ", "WRITE", "READWRITE")


def _field(name: str, value: bytes | str | int) -> str:
    if isinstance(value, bool):
        return f'"{name}" : {yes_no(value)}'
    if isinstance(value, int):
        return f'"{name}" : {value}'
    return f'"{name}" : {quote(value)}'


def _pair(pair: "kvpb.KeyValue", prefix: str = "") -> str:
    return (
        f'"{prefix}Key" : {quote(pair.key)}\n'
        f'"{prefix}CreateRevision" : {pair.create_revision}\n'
        f'"{prefix}ModRevision" : {pair.mod_revision}\n'
        f'"{prefix}Version" : {pair.version}\n'
        f'"{prefix}Value" : {quote(pair.value)}\n'
        f'"{prefix}Lease" : {pair.lease}'
    )


class FieldsPrinter(Printer):
    """Prints responses as one `"Name" : value` line per field, for reading and for grep."""

    def _print(self, lines: Lines) -> None:
        self.streams.line("\n".join(lines))

    def _print_many(self, lines: Iterable[str]) -> None:
        self.streams.write_pieces(f"{line}\n".encode() for line in lines)

    def _id(self, name: str, value: int) -> str:
        return f'"{name}" : {value:x}' if self.hex else _field(name, value)

    def _lease_id(self, value: int) -> str:
        return f'"ID" : {value:016x}' if self.hex else _field("ID", value)

    def _header(self, header: "rpc.ResponseHeader") -> Lines:
        lines = [self._id("ClusterID", header.cluster_id), self._id("MemberID", header.member_id)]
        if header.revision:
            lines.append(_field("Revision", header.revision))
        return [*lines, _field("RaftTerm", header.raft_term)]

    def put(self, response: "rpc.PutResponse") -> None:
        """Print the response header, then the previous pair if there is one."""
        self._print(self._put(response))

    def _put(self, response: "rpc.PutResponse") -> Lines:
        lines = self._header(response.header)
        return lines + ([_pair(response.prev_kv, "Prev")] if response.HasField("prev_kv") else [])

    def get(self, response: "rpc.RangeResponse", *, value_only: bool = False) -> None:  # noqa: ARG002
        """Print the response header, the pairs, whether there are more, and their count."""
        self._print_many(self._get(response))

    def _get(self, response: "rpc.RangeResponse") -> Iterator[str]:
        yield from self._header(response.header)
        yield from map(_pair, response.kvs)
        yield _field("More", response.more)
        yield _field("Count", response.count)

    def delete(self, response: "rpc.DeleteRangeResponse") -> None:
        """Print the response header, the number of deleted pairs, and the pairs."""
        self._print_many(self._delete(response))

    def _delete(self, response: "rpc.DeleteRangeResponse") -> Iterator[str]:
        yield from self._header(response.header)
        yield _field("Deleted", response.deleted)
        for pair in response.prev_kvs:
            yield _pair(pair, "Prev")

    def txn(self, response: "rpc.TxnResponse") -> None:
        """Print the response header, whether the compares held, and each operation's fields."""
        self._print_many(self._txn(response))

    def _txn(self, response: "rpc.TxnResponse") -> Iterator[str]:
        yield from self._header(response.header)
        yield _field("Succeeded", response.succeeded)
        for op in response.responses:
            kind = op.WhichOneof("response")
            if kind == "response_put":
                yield from self._put(op.response_put)
            elif kind == "response_range":
                yield from self._get(op.response_range)
            elif kind == "response_delete_range":
                yield from self._delete(op.response_delete_range)

    def watch(self, update: "WatchUpdate") -> None:
        """Print the response header, then the type and the pairs of each event."""
        lines = self._header(update.response.header)
        for event in update.response.events:
            lines.append(f'"Type" : {"DELETE" if event.type else "PUT"}')
            if event.HasField("prev_kv"):
                lines.append(_pair(event.prev_kv, "Prev"))
            lines.append(_pair(event.kv))
        self._print(lines)

    def lease_grant(self, response: "rpc.LeaseGrantResponse") -> None:
        """Print the response header, and the new lease's ID and TTL."""
        self._print(
            [
                *self._header(response.header),
                self._lease_id(response.ID),
                _field("TTL", response.TTL),
            ]
        )

    def lease_revoke(self, lease_id: int, response: "rpc.LeaseRevokeResponse") -> None:  # noqa: ARG002
        """Print only the response header."""
        self._print(self._header(response.header))

    def lease_keep_alive(self, response: "rpc.LeaseKeepAliveResponse") -> None:
        """Print the response header, and the renewed lease's ID and TTL."""
        self._print(
            [
                *self._header(response.header),
                self._lease_id(response.ID),
                _field("TTL", response.TTL),
            ]
        )

    def lease_time_to_live(self, response: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:  # noqa: ARG002
        """Print the response header, the lease's ID and TTLs, and its keys."""
        lines = [
            *self._header(response.header),
            self._lease_id(response.ID),
            _field("TTL", response.TTL),
            _field("GrantedTTL", response.grantedTTL),
        ]
        self._print(lines + [_field("Key", key) for key in response.keys])

    def lease_list(self, response: "rpc.LeaseLeasesResponse") -> None:
        """Print the response header and the ID of each lease."""
        self._print(
            self._header(response.header) + [self._lease_id(lease.ID) for lease in response.leases]
        )

    def member_list(self, response: "rpc.MemberListResponse") -> None:
        """Print the response header, then a paragraph per member."""
        lines = self._header(response.header)
        for member in response.members:
            lines += [self._id("ID", member.ID), _field("Name", member.name)]
            lines += [_field("PeerURL", url) for url in member.peerURLs]
            lines += [_field("ClientURL", url) for url in member.clientURLs]
            lines += [_field("IsLearner", member.isLearner), ""]
        self._print(lines)

    def alarm(self, response: "rpc.AlarmResponse") -> None:
        """Print the response header, then a paragraph per alarm."""
        lines = self._header(response.header)
        for item in response.alarms:
            lines += [self._id("MemberID", item.memberID)]
            lines += [f'"AlarmType" : {alarm_name(item.alarm)}', ""]
        self._print(lines)

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:
        """Print a paragraph per endpoint; its duration and error are not quoted."""
        for item in items:
            self._print(
                [
                    _field("Endpoint", item.endpoint),
                    _field("Health", item.healthy),
                    f'"Took" : {format_duration(item.took)}',
                    f'"Error" : {item.error}',
                    "",
                ]
            )

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:
        """Print a paragraph of status fields per endpoint."""
        for item in items:
            self._print(self._status(item))

    def _status(self, item: EndpointStatus) -> Lines:
        status = item.status
        return [
            *self._header(status.header),
            _field("Version", status.version),
            _field("StorageVersion", status.storageVersion),
            _field("DBSize", status.dbSize),
            _field("DBSizeInUse", status.dbSizeInUse),
            _field("DBSizeQuota", status.dbSizeQuota),
            _field("Leader", status.leader),
            _field("IsLearner", status.isLearner),
            _field("RaftIndex", status.raftIndex),
            _field("RaftTerm", status.raftTerm),
            _field("RaftAppliedIndex", status.raftAppliedIndex),
            f'"Errors" : [{" ".join(status.errors)}]',
            _field("Endpoint", item.endpoint),
            _field("DowngradeTargetVersion", status.downgradeInfo.targetVersion),
            _field("DowngradeEnabled", status.downgradeInfo.enabled),
            "",
        ]

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:
        """Print a paragraph per endpoint with its hash and the hashed revision."""
        for item in items:
            self._print(
                [
                    *self._header(item.response.header),
                    _field("Endpoint", item.endpoint),
                    _field("Hash", item.response.hash),
                    _field("HashRevision", item.response.hash_revision),
                    "",
                ]
            )

    def snapshot_status(self, status: "SnapshotStatus") -> None:
        """Print a snapshot's hash, revision, key count, size and (unquoted) version."""
        self._print(
            [
                _field("Hash", status.hash),
                _field("Revision", status.revision),
                _field("Keys", status.total_keys),
                _field("Size", status.total_size),
                f'"Version" : {status.version}',
            ]
        )

    def snapshot_hash(self, result: "SnapshotHash") -> None:
        """Print a snapshot's hash, the hashed revision and the compact revision."""
        self._print(
            [
                _field("Hash", result.hash),
                _field("Hash revision", result.revision),
                _field("Compact revision", result.compact_revision),
            ]
        )

    def auth_change(self, done: str, response: "AuthChange") -> None:  # noqa: ARG002
        """Print only the response header."""
        self._print(self._header(response.header))

    def role_get(self, name: str, response: "rpc.AuthRoleGetResponse") -> None:  # noqa: ARG002
        """Print the response header, then the type, key and range end of each permission."""
        lines = self._header(response.header)
        for permission in response.perm:
            lines += [
                f'"PermType" :  {PERMISSION_TYPES[permission.permType]}',
                _field("Key", permission.key),
                _field("RangeEnd", permission.range_end),
            ]
        self._print(lines)

    def role_list(self, response: "rpc.AuthRoleListResponse") -> None:
        """Print the response header, then all role names on one line."""
        self._print(
            [*self._header(response.header), " ".join(['"Roles" :', *map(quote, response.roles)])]
        )
