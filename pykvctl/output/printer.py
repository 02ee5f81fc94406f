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
    response: "rpc.HashKVResponse"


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

    def put(self, response: "rpc.PutResponse") -> None:
        """Print the response to a put."""
        self.message(response)

    def get(self, response: "rpc.RangeResponse", *, value_only: bool = False) -> None:  # noqa: ARG002
        """Print the pairs of a range; in the simple format `value_only` leaves the keys out."""
        self.message(response)

    def delete(self, response: "rpc.DeleteRangeResponse") -> None:
        """Print the response to a deletion of keys."""
        self.message(response)

    def txn(self, response: "rpc.TxnResponse") -> None:
        """Print which branch a transaction took, and the responses of its operations."""
        self.message(response)

    def watch(self, update: "WatchUpdate") -> None:
        """Print a watch update: events, a progress notification, or the end of the watch."""
        self.message(update.response)

    def lease_grant(self, response: "rpc.LeaseGrantResponse") -> None:
        """Print a lease that was just granted."""
        self.message(response)

    def lease_revoke(self, lease_id: int, response: "rpc.LeaseRevokeResponse") -> None:  # noqa: ARG002
        """Print that a lease was revoked."""
        self.message(response)

    def lease_keep_alive(self, response: "rpc.LeaseKeepAliveResponse") -> None:
        """Print that a lease was renewed."""
        self.message(response)

    def lease_time_to_live(self, response: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:  # noqa: ARG002
        """Print a lease's remaining time; `keys` says whether its keys were requested."""
        self.message(response)

    def lease_list(self, response: "rpc.LeaseLeasesResponse") -> None:
        """Print the list of all leases."""
        self.message(response)

    def member_list(self, response: "rpc.MemberListResponse") -> None:
        """Print the list of the cluster's members."""
        self.message(response)

    def member_add(self, name: str, peer_urls: str, response: "rpc.MemberAddResponse") -> None:  # noqa: ARG002
        """Print that a member was added, which will be started as `name` with `peer_urls`."""
        self.message(response)

    def member_change(self, member_id: int, done: str, response: "MemberChange") -> None:  # noqa: ARG002
        """Print a member's change; `done` is "removed from", "updated in" or "promoted in"."""
        self.message(response)

    def snapshot_status(self, status: "SnapshotStatus") -> None:  # noqa: ARG002
        """Print the hash, revision, key count and size of a snapshot file."""
        self.unsupported()

    def snapshot_hash(self, result: "SnapshotHash") -> None:  # noqa: ARG002
        """Print the hash of the keys in a snapshot file."""
        self.unsupported()

    def report(self, lines: Iterable[str], value: object) -> None:  # noqa: ARG002
        """Print the result of a command that etcdctl lacks, as `lines` or as a JSON `value`."""
        self.unsupported()

    def move_leader(self, leader: int, target: int, response: "rpc.MoveLeaderResponse") -> None:  # noqa: ARG002
        """Print that the leadership has moved from `leader` to `target`."""
        self.message(response)

    def alarm(self, response: "rpc.AlarmResponse") -> None:
        """Print the alarms that are active or were disarmed."""
        self.message(response)

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:  # noqa: ARG002
        """Print the result of each endpoint's health check."""
        self.unsupported()

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:  # noqa: ARG002
        """Print the status of each endpoint's member."""
        self.unsupported()

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:  # noqa: ARG002
        """Print the hash of each endpoint's key-value store."""
        self.unsupported()

    def auth_change(self, done: str, response: "AuthChange") -> None:  # noqa: ARG002
        """Print the response to a change of a user or a role, which `done` describes."""
        self.message(response)

    def auth_status(self, response: "rpc.AuthStatusResponse") -> None:
        """Print whether authentication is on."""
        self.message(response)

    def user_get(self, name: str, response: "rpc.AuthUserGetResponse") -> None:  # noqa: ARG002
        """Print the roles of a user."""
        self.message(response)

    def user_list(self, response: "rpc.AuthUserListResponse") -> None:
        """Print the names of all users."""
        self.message(response)

    def role_get(self, name: str, response: "rpc.AuthRoleGetResponse") -> None:  # noqa: ARG002
        """Print the permissions of a role."""
        self.message(response)

    def role_list(self, response: "rpc.AuthRoleListResponse") -> None:
        """Print the names of all roles."""
        self.message(response)

    def downgrade(self, action: str, response: "rpc.DowngradeResponse") -> None:  # noqa: ARG002
        """Print that a downgrade was validated, started or cancelled, as `action` says."""
        self.message(response)
