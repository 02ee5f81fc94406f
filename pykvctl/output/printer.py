"""The interface of the output formats.

Each method prints one kind of response. Formats that treat all messages alike (json, protobuf)
override `message`; the others override the kinds that they support. Unsupported kinds are refused
after the request was carried out, as by etcdctl.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from pykvctl.errors import CommandError, ExitCode
from pykvctl.terminal.streams import Streams

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvctl.connection.watcher import WatchUpdate
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import rpc_pb2 as rpc

    MemberChange = rpc.MemberRemoveResponse | rpc.MemberUpdateResponse | rpc.MemberPromoteResponse
    AuthChange = (
        rpc.AuthUserAddResponse
        | rpc.AuthUserDeleteResponse
        | rpc.AuthUserChangePasswordResponse
        | rpc.AuthUserGrantRoleResponse
        | rpc.AuthUserRevokeRoleResponse
        | rpc.AuthRoleAddResponse
        | rpc.AuthRoleDeleteResponse
        | rpc.AuthRoleGrantPermissionResponse
        | rpc.AuthRoleRevokePermissionResponse
    )


class EndpointHealth(NamedTuple):
    """Result of a health check; `took` in nanoseconds, `error` empty if healthy."""

    endpoint: str
    healthy: bool
    took: int
    error: str


class EndpointStatus(NamedTuple):
    """Status of the member behind one endpoint."""

    endpoint: str
    status: "rpc.StatusResponse"


class EndpointHash(NamedTuple):
    """Hash of the key-value store behind one endpoint."""

    endpoint: str
    answer: "rpc.HashKVResponse"


class Printer:
    """The base class of the output formats; it refuses each response that a subclass omits."""

    def __init__(self, name: str, streams: Streams, *, hex_bytes: bool) -> None:
        self.name = name
        self.streams = streams
        self.hex = hex_bytes

    def message(self, message: "Message") -> None:  # noqa: ARG002
        """Print a response for which this format has no special layout."""
        self.unsupported()

    def unsupported(self) -> None:
        """Raise the error for a response that this format cannot print."""
        raise CommandError(f"{self.name} not supported as output format", ExitCode.BAD_FEATURE)

    def put(self, answer: "rpc.PutResponse") -> None:
        """Print the response to a put."""
        self.message(answer)

    def get(self, answer: "rpc.RangeResponse", *, value_only: bool = False) -> None:  # noqa: ARG002
        """Print the pairs of a range; in the simple format `value_only` leaves the keys out."""
        self.message(answer)

    def delete(self, answer: "rpc.DeleteRangeResponse") -> None:
        """Print the response to a deletion of keys."""
        self.message(answer)

    def txn(self, answer: "rpc.TxnResponse") -> None:
        """Print which branch a transaction took, and the responses of its operations."""
        self.message(answer)

    def watch(self, update: "WatchUpdate") -> None:
        """Print a watch update: events, a progress notification, or the end of the watch."""
        self.message(update.response)

    def lease_grant(self, answer: "rpc.LeaseGrantResponse") -> None:
        """Print a lease that was just granted."""
        self.message(answer)

    def lease_revoke(self, lease_id: int, answer: "rpc.LeaseRevokeResponse") -> None:  # noqa: ARG002
        """Print that a lease was revoked."""
        self.message(answer)

    def lease_keep_alive(self, answer: "rpc.LeaseKeepAliveResponse") -> None:
        """Print that a lease was renewed."""
        self.message(answer)

    def lease_time_to_live(self, answer: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:  # noqa: ARG002
        """Print a lease's remaining time; `keys` says whether its keys were requested."""
        self.message(answer)

    def lease_list(self, answer: "rpc.LeaseLeasesResponse") -> None:
        """Print the list of all leases."""
        self.message(answer)

    def member_list(self, answer: "rpc.MemberListResponse") -> None:
        """Print the list of the cluster's members."""
        self.message(answer)

    def member_add(self, name: str, peer_urls: str, answer: "rpc.MemberAddResponse") -> None:  # noqa: ARG002
        """Print that a member was added, which will be started as `name` with `peer_urls`."""
        self.message(answer)

    def member_change(self, member_id: int, done: str, answer: "MemberChange") -> None:  # noqa: ARG002
        """Print a member's change; `done` is "removed from", "updated in" or "promoted in"."""
        self.message(answer)

    def snapshot_status(self, status: "SnapshotStatus") -> None:  # noqa: ARG002
        """Print the hash, revision, key count and size of a snapshot file."""
        self.unsupported()

    def snapshot_hash(self, answer: "SnapshotHash") -> None:  # noqa: ARG002
        """Print the hash of the keys in a snapshot file."""
        self.unsupported()

    def report(self, lines: Iterable[str], value: object) -> None:  # noqa: ARG002
        """Print the result of a command that etcdctl lacks, as `lines` or as a JSON `value`."""
        self.unsupported()

    def move_leader(self, leader: int, target: int, answer: "rpc.MoveLeaderResponse") -> None:  # noqa: ARG002
        """Print that the leadership has moved from `leader` to `target`."""
        self.message(answer)

    def alarm(self, answer: "rpc.AlarmResponse") -> None:
        """Print the alarms that are active or were disarmed."""
        self.message(answer)

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:  # noqa: ARG002
        """Print the result of each endpoint's health check."""
        self.unsupported()

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:  # noqa: ARG002
        """Print the status of each endpoint's member."""
        self.unsupported()

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:  # noqa: ARG002
        """Print the hash of each endpoint's key-value store."""
        self.unsupported()

    def auth_change(self, done: str, answer: "AuthChange") -> None:  # noqa: ARG002
        """Print the response to a change of a user or a role, which `done` describes."""
        self.message(answer)

    def auth_status(self, answer: "rpc.AuthStatusResponse") -> None:
        """Print whether authentication is on."""
        self.message(answer)

    def user_get(self, name: str, answer: "rpc.AuthUserGetResponse") -> None:  # noqa: ARG002
        """Print the roles of a user."""
        self.message(answer)

    def user_list(self, answer: "rpc.AuthUserListResponse") -> None:
        """Print the names of all users."""
        self.message(answer)

    def role_get(self, name: str, answer: "rpc.AuthRoleGetResponse") -> None:  # noqa: ARG002
        """Print the permissions of a role."""
        self.message(answer)

    def role_list(self, answer: "rpc.AuthRoleListResponse") -> None:
        """Print the names of all roles."""
        self.message(answer)

    def downgrade(self, action: str, answer: "rpc.DowngradeResponse") -> None:  # noqa: ARG002
        """Print that a downgrade was validated, started or cancelled, as `action` says."""
        self.message(answer)
