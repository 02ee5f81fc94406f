"""Simple output: keys and values on lines of their own, raw or in hexadecimal."""

from binascii import hexlify
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from pykvctl.connection.ranges import ZERO, prefix_end
from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus, Printer
from pykvctl.output.rows import (
    Rows,
    alarm_name,
    hash_rows,
    member_rows,
    snapshot_hash_rows,
    snapshot_rows,
    status_rows,
    yes_no,
)
from pykvctl.terminal.streams import encode
from pykvd.common.gotext.durations import format_duration
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from pykvctl.connection.watcher import WatchUpdate
    from pykvctl.output.printer import AuthChange, MemberChange
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import auth_pb2 as authpb
    from pykvd.pb import kv_pb2 as kvpb
    from pykvd.pb import rpc_pb2 as rpc

ROOT_ROLE = "root"
# The values of authpb.Permission.Type (READ 0, WRITE 1, READWRITE 2) that allow reading, and those
# that allow writing.
READING = (0, 2)
WRITING = (1, 2)


def _hexadecimal(data: bytes) -> bytes:
    digits = hexlify(data)
    escapes = bytearray(b"\\x00") * len(data)
    escapes[2::4] = digits[0::2]
    escapes[3::4] = digits[1::2]
    return bytes(escapes)


class SimplePrinter(Printer):
    """Prints responses in etcdctl's default format, as plain lines of text."""

    def _data(self, data: bytes) -> bytes:
        return (_hexadecimal(data) if self.hex else data) + b"\n"

    def _pair(self, pair: "kvpb.KeyValue") -> bytes:
        if self.hex:
            return self._data(pair.key) + self._data(pair.value)
        return b"%b\n%b\n" % (pair.key, pair.value)

    def put(self, response: "rpc.PutResponse") -> None:
        """Print `OK`, then the previous pair if there is one."""
        self.streams.write(self._put(response))

    def _put(self, response: "rpc.PutResponse") -> bytes:
        return b"OK\n" + (self._pair(response.prev_kv) if response.HasField("prev_kv") else b"")

    def get(self, response: "rpc.RangeResponse", *, value_only: bool = False) -> None:
        """Print the key and the value of each pair on lines of their own."""
        if value_only:
            self.streams.write_pieces(self._data(pair.value) for pair in response.kvs)
        else:
            self.streams.write_pieces(map(self._pair, response.kvs))

    def delete(self, response: "rpc.DeleteRangeResponse") -> None:
        """Print the number of deleted pairs, then the pairs."""
        self.streams.write_pieces(self._delete(response))

    def _delete(self, response: "rpc.DeleteRangeResponse") -> Iterator[bytes]:
        yield b"%d\n" % response.deleted
        yield from map(self._pair, response.prev_kvs)

    def txn(self, response: "rpc.TxnResponse") -> None:
        """Print SUCCESS or FAILURE, then the output of each operation after an empty line."""
        self.streams.write_pieces(self._txn(response))

    def _txn(self, response: "rpc.TxnResponse") -> Iterator[bytes]:
        yield b"SUCCESS\n" if response.succeeded else b"FAILURE\n"
        for op in response.responses:
            kind = op.WhichOneof("response")
            yield b"\n"
            if kind == "response_put":
                yield self._put(op.response_put)
            elif kind == "response_range":
                yield from map(self._pair, op.response_range.kvs)
            elif kind == "response_delete_range":
                yield from self._delete(op.response_delete_range)

    def watch(self, update: "WatchUpdate") -> None:
        """Print the type, the previous pair and the new pair of each event."""
        parts: list[bytes] = []
        for event in update.response.events:
            parts.append(b"DELETE\n" if event.type else b"PUT\n")
            if event.HasField("prev_kv"):
                parts.append(self._pair(event.prev_kv))
            parts.append(self._pair(event.kv))
        self.streams.write(b"".join(parts))

    def lease_grant(self, response: "rpc.LeaseGrantResponse") -> None:
        """Print the new lease's ID and TTL."""
        self.streams.line(f"lease {response.ID:016x} granted with TTL({response.TTL}s)")

    def lease_revoke(self, lease_id: int, response: "rpc.LeaseRevokeResponse") -> None:  # noqa: ARG002
        """Print the ID of the revoked lease."""
        self.streams.line(f"lease {lease_id & (1 << 64) - 1:016x} revoked")

    def lease_keep_alive(self, response: "rpc.LeaseKeepAliveResponse") -> None:
        """Print the renewed lease's ID and TTL, or that the lease is gone."""
        if response.TTL > 0:
            self.streams.line(f"lease {response.ID:016x} keepalived with TTL({response.TTL})")
        else:
            self.streams.line(f"lease {response.ID:016x} expired or revoked.")

    def lease_time_to_live(self, response: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:
        """Print a lease's granted and remaining time, and its keys if they were requested."""
        if response.grantedTTL == 0 or response.TTL < 0:
            self.streams.line(f"lease {response.ID:016x} already expired")
            return
        text = (
            f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), "
            f"remaining({response.TTL}s)"
        ).encode()
        if keys:
            text += b", attached keys([" + b" ".join(response.keys) + b"])"
        self.streams.write(text + b"\n")

    def lease_list(self, response: "rpc.LeaseLeasesResponse") -> None:
        """Print the number of leases, then their IDs."""
        lines = [f"found {len(response.leases)} leases"]
        lines += [f"{lease.ID:016x}" for lease in response.leases]
        self.streams.line("\n".join(lines))

    def member_list(self, response: "rpc.MemberListResponse") -> None:
        """Print one comma-separated line per member."""
        self._rows(member_rows(response))

    def member_add(self, name: str, peer_urls: str, response: "rpc.MemberAddResponse") -> None:
        """Print the new member's ID, and the variables to start the member with."""
        kind = "as learner " if response.member.isLearner else ""
        cluster = ",".join(
            f"{name if member.ID == response.member.ID else member.name}={url}"
            for member in response.members
            for url in member.peerURLs
        )
        self.streams.line(
            f"Member {response.member.ID:16x} added {kind}"
            f"to cluster {response.header.cluster_id:16x}\n"
            f"\nETCD_NAME={quote(name)}"
            f"\nETCD_INITIAL_CLUSTER={quote(cluster)}"
            f"\nETCD_INITIAL_ADVERTISE_PEER_URLS={quote(peer_urls)}"
            '\nETCD_INITIAL_CLUSTER_STATE="existing"'
        )

    def member_change(self, member_id: int, done: str, response: "MemberChange") -> None:
        """Print what was done to a member, with the IDs of the member and the cluster."""
        self.streams.line(f"Member {member_id:16x} {done} cluster {response.header.cluster_id:16x}")

    def snapshot_status(self, status: "SnapshotStatus") -> None:
        """Print a snapshot's status as one comma-separated line."""
        self._rows(snapshot_rows(status))

    def snapshot_hash(self, result: "SnapshotHash") -> None:
        """Print a snapshot's hash and revisions as one comma-separated line."""
        self._rows(snapshot_hash_rows(result))

    def report(self, lines: Iterable[str], value: object) -> None:  # noqa: ARG002
        """Print the result of a pykvctl-only command as text `lines`, ignoring its JSON `value`."""
        for line in lines:
            self.streams.line(line)

    def move_leader(self, leader: int, target: int, response: "rpc.MoveLeaderResponse") -> None:  # noqa: ARG002
        """Print the IDs of the old and the new leader."""
        self.streams.line(f"Leadership transferred from {leader:x} to {target:x}")

    def alarm(self, response: "rpc.AlarmResponse") -> None:
        """Print one line per alarm, with a trailing blank as in etcdctl."""
        for item in response.alarms:
            self.streams.line(f"memberID:{item.memberID} alarm:{alarm_name(item.alarm)} ")

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:
        """Print healthy endpoints to standard output, and unhealthy ones to standard error."""
        for item in items:
            if item.healthy:
                took = format_duration(item.took)
                self.streams.line(
                    f"{item.endpoint} is healthy: successfully committed proposal: took = {took}"
                )
            else:
                self.streams.error_line(
                    f"{item.endpoint} is unhealthy: failed to commit proposal: {item.error}"
                )

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:
        """Print one comma-separated line of status per endpoint."""
        self._rows(status_rows(items))

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:
        """Print one comma-separated line per endpoint with its hash."""
        self._rows(hash_rows(items))

    def auth_change(self, done: str, response: "AuthChange") -> None:  # noqa: ARG002
        """Print the sentence `done`, which describes the change of a user or a role."""
        self.streams.line(done)

    def auth_status(self, response: "rpc.AuthStatusResponse") -> None:
        """Print whether authentication is on, and the auth revision."""
        self.streams.line(
            f"Authentication Status: {yes_no(response.enabled)}\n"
            f"AuthRevision: {response.authRevision}"
        )

    def user_get(self, name: str, response: "rpc.AuthUserGetResponse") -> None:
        """Print the user's name, then its roles on one line."""
        self.streams.line(f"User: {name}\n" + " ".join(["Roles:", *response.roles]))

    def user_list(self, response: "rpc.AuthUserListResponse") -> None:
        """Print one user name per line."""
        self._rows([[user] for user in response.users])

    def role_get(self, name: str, response: "rpc.AuthRoleGetResponse") -> None:
        """Print the key ranges that a role may read, then those that it may write."""
        lines = [encode(f"Role {name}")]
        for kind, allowing in (("Read", READING), ("Write", WRITING)):
            lines.append(f"KV {kind}:".encode())
            if name == ROOT_ROLE and not response.perm:
                lines.append(b"\t[, <open ended>")
            lines += [_permission(p) for p in response.perm if p.permType in allowing]
        self.streams.write(b"\n".join(lines) + b"\n")

    def role_list(self, response: "rpc.AuthRoleListResponse") -> None:
        """Print one role name per line."""
        self._rows([[role] for role in response.roles])

    def downgrade(self, action: str, response: "rpc.DowngradeResponse") -> None:
        """Print that the downgrade action succeeded, and the cluster's version."""
        self.streams.line(f"Downgrade {action} success, cluster version {response.version}")

    def _rows(self, rows: Rows) -> None:
        for row in rows:
            self.streams.line(", ".join(row))


def _permission(permission: "authpb.Permission") -> bytes:
    """Format a permission's key or range, with a note if the range equals a prefix."""
    key = permission.key
    end = permission.range_end
    if not end:
        return b"\t" + key
    if end == ZERO:
        line = b"\t[%b, <open ended>" % key
    else:
        line = b"\t[%b, %b)" % (key, end)
    return line + (b" (prefix %b)" % key if key and prefix_end(key) == end else b"")
