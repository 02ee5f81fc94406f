"""The calls of the KV, Cluster, Maintenance and Auth services as plans.

One function per call, named like the clients' methods. Arguments are checked when the plan is made.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.steps import Pause, mapped
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import advice, expiring, rescue_reports, surveying
from pykvd.client.services.listing import Listing
from pykvd.client.services.paging import advance_page
from pykvd.client.values import (
    Alarm,
    AuthStatus,
    DeleteResult,
    HashResult,
    KeyValue,
    Member,
    Permission,
    PutResult,
    RangeResult,
    Status,
)
from pykvd.common.caller_warnings import warn_caller
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

AlarmKind = Literal["NOSPACE", "CORRUPT"]
PermissionKind = Literal["read", "write", "readwrite"]

_ALARMS: Final = {"NOSPACE": rpc.NOSPACE, "CORRUPT": rpc.CORRUPT}
_PERMISSIONS: Final = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}


def _nothing(_: object) -> None:
    """Discard an empty response."""


# KV.


def get(
    engine: Engine, request: rpc.RangeRequest, timeout: Duration | None
) -> Plan[KeyValue | None]:
    """Read a single key."""
    return mapped(
        engine.call(methods.RANGE, request, timeout),
        lambda found: KeyValue.of(found.kvs[0]) if found.kvs else None,
    )


def range_(
    engine: Engine, request: rpc.RangeRequest, timeout: Duration | None
) -> Plan[RangeResult]:
    """Read a range."""
    return mapped(engine.call(methods.RANGE, request, timeout), RangeResult.of)


def put(engine: Engine, request: rpc.PutRequest, timeout: Duration | None) -> Plan[PutResult]:
    """Write a key."""
    if requests.ttl_of(request):
        return mapped(expiring.write(engine, methods.PUT, request, timeout), PutResult.of)
    return mapped(engine.call(methods.PUT, request, timeout), PutResult.of)


def delete(
    engine: Engine, request: rpc.DeleteRangeRequest, timeout: Duration | None
) -> Plan[DeleteResult]:
    """Delete a key or a range."""

    def noted(done: rpc.DeleteRangeResponse) -> DeleteResult:
        if request.range_end and done.deleted:
            revision = done.header.revision
            engine.deleted_ranges.add(prefix_of(engine), request, revision, engine.clock())
        return DeleteResult.of(done)

    return mapped(engine.call(methods.DELETE, request, timeout), noted)


def compact(
    engine: Engine, revision: int, timeout: Duration | None, *, physical: bool
) -> Plan[None]:
    """Compact the history before a revision."""
    number = arguments.integer("revision", revision)
    request = rpc.CompactionRequest(revision=number, physical=arguments.flag("physical", physical))
    return mapped(engine.call(methods.COMPACT, request, timeout), _nothing)


class Scan:
    """Reads a range in pages, all at one revision; the request's limit sizes the first page."""

    def __init__(
        self, engine: Engine, request: rpc.RangeRequest, page_size: int, timeout: Duration | None
    ) -> None:
        self._engine = engine
        self._request = request
        self._page_size = arguments.integer("page_size", page_size, 1)
        request.limit = request.limit or self._page_size
        self._timeout = timeout
        self._learnt = 0
        """The revision that the first page was read at, unless the caller chose it."""
        self.done = False
        self.count = 0
        """The number of keys from the start of the latest page to the end of the range."""

    def page(self) -> Plan[list[KeyValue]]:
        """Read the next page, and set `done` after the last one."""
        request = self._request
        found = yield from self._read()
        if not request.revision:
            request.revision = self._learnt = found.revision
        if found.kvs:
            advance_page(request, found.kvs, self._page_size)
        self.done = not found.more
        self.count = found.count
        return found.kvs

    def _read(self) -> Plan[RangeResult]:
        """Read a page; retry if a member has not reached the revision of the first page."""
        engine = self._engine
        deadline = engine.deadline(self._timeout)
        failures = 0
        while True:
            try:
                return (yield from range_(engine, self._request, engine.timeout_until(deadline)))
            except errors.FutureRevision:
                failures += 1
                seconds = retry.pause(failures, len(engine.pool))
                if not self._learnt or engine.clock() + seconds >= deadline:
                    raise
                if seconds:
                    yield Pause(seconds)


def children(engine: Engine, prefix: arguments.Data, timeout: Duration | None) -> Plan[list[bytes]]:
    """List one level below a prefix, all at one revision."""
    parent = arguments.data("prefix", prefix)
    if parent and not parent.endswith(b"/"):
        parent += b"/"
    listing = Listing(parent)
    # `scan` and `listing` share one request object: `scan` sets its revision, and `listing` sets
    # the key at which the next page starts.
    scan = Scan(engine, listing.request, listing.request.limit, timeout)

    def plan() -> Plan[list[bytes]]:
        while not scan.done:
            page = yield from scan.page()
            listing.add([each.key for each in page], scan.count)
        return [child for child in listing.children if child != parent]

    return plan()


# Cluster.


def members(engine: Engine, timeout: Duration | None, *, linearizable: bool) -> Plan[list[Member]]:
    """List all members of the cluster."""
    request = rpc.MemberListRequest(linearizable=arguments.flag("linearizable", linearizable))
    return mapped(engine.call(methods.MEMBER_LIST, request, timeout), _members)


def add_member(
    engine: Engine, peer_urls: Iterable[str], timeout: Duration | None, *, learner: bool
) -> Plan[Member]:
    """Add a member to the cluster; its process is started afterwards."""
    request = rpc.MemberAddRequest(
        peerURLs=_urls(peer_urls), isLearner=arguments.flag("learner", learner)
    )
    return mapped(_change(engine, methods.MEMBER_ADD, request, timeout), _added)


def _added(done: rpc.MemberAddResponse) -> Member:
    for text in advice.after_adding(done):
        warn_caller(text, may_raise=False)
    return Member.of(done.member)


def _change(
    engine: Engine,
    method: methods.Method[advice.ChangeT, methods.Resp],
    request: advice.ChangeT,
    timeout: Duration | None,
) -> Plan[methods.Resp]:
    """Send a membership change, and add the cause of a refusal as a note to the error."""
    deadline = engine.deadline(timeout)
    call = engine.call(method, request, timeout)

    def plan() -> Plan[methods.Resp]:
        try:
            return (yield from call)
        except advice.REFUSALS as error:
            found = yield from surveying.survey(engine, deadline)
            if hint := advice.why_refused(type(error), request, found):
                error.add_note(f"hint: {hint}")
            raise

    return plan()


def remove_member(engine: Engine, member_id: int, timeout: Duration | None) -> Plan[list[Member]]:
    """Remove a member; returns the remaining ones."""
    request = rpc.MemberRemoveRequest(ID=_member_id(member_id))
    return mapped(_change(engine, methods.MEMBER_REMOVE, request, timeout), _members)


def update_member(
    engine: Engine, member_id: int, peer_urls: Iterable[str], timeout: Duration | None
) -> Plan[list[Member]]:
    """Change a member's peer URLs; returns all members."""
    request = rpc.MemberUpdateRequest(ID=_member_id(member_id), peerURLs=_urls(peer_urls))
    return mapped(_change(engine, methods.MEMBER_UPDATE, request, timeout), _members)


def promote_member(engine: Engine, member_id: int, timeout: Duration | None) -> Plan[list[Member]]:
    """Make a learner a voter; returns all members."""
    request = rpc.MemberPromoteRequest(ID=_member_id(member_id))
    return mapped(_change(engine, methods.MEMBER_PROMOTE, request, timeout), _members)


def _members(
    found: rpc.MemberListResponse
    | rpc.MemberRemoveResponse
    | rpc.MemberUpdateResponse
    | rpc.MemberPromoteResponse,
) -> list[Member]:
    return [Member.of(member) for member in found.members]


def _urls(peer_urls: Iterable[str]) -> list[str]:
    return [arguments.text("peer_urls", url) for url in arguments.several("peer_urls", peer_urls)]


def _member_id(member_id: int) -> int:
    return arguments.integer("member_id", member_id, 0, arguments.UINT64_MAX)


# Maintenance.


def status(engine: Engine, endpoint: str | None, timeout: Duration | None) -> Plan[Status]:
    """Read the status of one member."""
    return mapped(engine.call(methods.STATUS, rpc.StatusRequest(), timeout, endpoint), Status.of)


def defragment(engine: Engine, endpoint: str | None, timeout: Duration | None) -> Plan[None]:
    """Defragment one member's store; warns if any member is still full."""
    deadline = engine.deadline(timeout)
    call = engine.call(methods.DEFRAGMENT, rpc.DefragmentRequest(), timeout, endpoint)

    def plan() -> Plan[None]:
        yield from call
        for text in rescue_reports.still_full((yield from surveying.survey(engine, deadline))):
            warn_caller(text, may_raise=False)

    return plan()


def hash_kv(
    engine: Engine, revision: int, endpoint: str | None, timeout: Duration | None
) -> Plan[HashResult]:
    """The hash of one member's history up to a revision."""
    request = rpc.HashKVRequest(revision=arguments.integer("revision", revision))
    return mapped(
        engine.call(methods.HASH_KV, request, timeout, endpoint),
        lambda done: HashResult(done.hash, done.header.revision, done.compact_revision),
    )


def hash_(engine: Engine, endpoint: str | None, timeout: Duration | None) -> Plan[int]:
    """The hash of one member's whole store."""
    return mapped(
        engine.call(methods.HASH, rpc.HashRequest(), timeout, endpoint), lambda done: done.hash
    )


def move_leader(
    engine: Engine, target: int, endpoint: str | None, timeout: Duration | None
) -> Plan[None]:
    """Transfer leadership; must be sent to the leader."""
    request = rpc.MoveLeaderRequest(
        targetID=arguments.integer("target", target, 0, arguments.UINT64_MAX)
    )
    return mapped(engine.call(methods.MOVE_LEADER, request, timeout, endpoint), _nothing)


def alarms(engine: Engine, timeout: Duration | None) -> Plan[list[Alarm]]:
    """List the active alarms."""
    request = rpc.AlarmRequest(action=rpc.AlarmRequest.GET)
    return mapped(engine.call(methods.ALARMS, request, timeout), _alarms)


def arm(
    engine: Engine, member_id: int, kind: AlarmKind, timeout: Duration | None
) -> Plan[list[Alarm]]:
    """Raise an alarm."""
    request = rpc.AlarmRequest(
        action=rpc.AlarmRequest.ACTIVATE, memberID=_member_id(member_id), alarm=_alarm_kind(kind)
    )
    return mapped(engine.call(methods.ALARM, request, timeout), _alarms)


def disarm(
    engine: Engine, member_id: int, kind: AlarmKind, timeout: Duration | None
) -> Plan[list[Alarm]]:
    """Disarm an alarm and return the disarmed alarms; warns if the cause is still there."""
    request = rpc.AlarmRequest(
        action=rpc.AlarmRequest.DEACTIVATE, memberID=_member_id(member_id), alarm=_alarm_kind(kind)
    )
    deadline = engine.deadline(timeout)
    call = engine.call(methods.ALARM, request, timeout)

    def plan() -> Plan[list[Alarm]]:
        done = yield from call
        found = yield from surveying.survey(engine, deadline)
        for text in rescue_reports.after_disarming(done.alarms, found):
            warn_caller(text, may_raise=False)
        if not done.alarms and rescue_reports.has_alarms(found):
            text = f"member {member_id:x} has no such alarm; `alarms()` lists the active ones"
            warn_caller(text, may_raise=False)
        return _alarms(done)

    return plan()


def _alarm_kind(kind: AlarmKind) -> rpc.AlarmType:
    return _ALARMS[arguments.choice("kind", kind, _ALARMS)]


def _alarms(found: rpc.AlarmResponse) -> list[Alarm]:
    return [Alarm(alarm.memberID, rpc.AlarmType.Name(alarm.alarm)) for alarm in found.alarms]


# Auth.


def auth_status(engine: Engine, timeout: Duration | None) -> Plan[AuthStatus]:
    """Whether auth is enabled."""
    return mapped(
        engine.call(methods.AUTH_STATUS, rpc.AuthStatusRequest(), timeout),
        lambda found: AuthStatus(found.enabled, found.authRevision),
    )


def enable_auth(engine: Engine, timeout: Duration | None) -> Plan[None]:
    """Enable auth."""
    return mapped(engine.call(methods.AUTH_ENABLE, rpc.AuthEnableRequest(), timeout), _nothing)


def disable_auth(engine: Engine, timeout: Duration | None) -> Plan[None]:
    """Disable auth."""
    return mapped(engine.call(methods.AUTH_DISABLE, rpc.AuthDisableRequest(), timeout), _nothing)


def add_user(
    engine: Engine, name: str, password: str | None, timeout: Duration | None
) -> Plan[None]:
    """Add a user; without a password it can log in only by a TLS certificate."""
    request = rpc.AuthUserAddRequest(name=arguments.text("name", name))
    if password is None:
        request.options.no_password = True
    else:
        request.password = arguments.text("password", password)
    return mapped(engine.call(methods.USER_ADD, request, timeout), _nothing)


def delete_user(engine: Engine, name: str, timeout: Duration | None) -> Plan[None]:
    """Delete a user."""
    request = rpc.AuthUserDeleteRequest(name=arguments.text("name", name))
    return mapped(engine.call(methods.USER_DELETE, request, timeout), _nothing)


def user_roles(engine: Engine, name: str, timeout: Duration | None) -> Plan[list[str]]:
    """The roles of a user."""
    request = rpc.AuthUserGetRequest(name=arguments.text("name", name))
    return mapped(engine.call(methods.USER_GET, request, timeout), lambda found: list(found.roles))


def users(engine: Engine, timeout: Duration | None) -> Plan[list[str]]:
    """The names of all users."""
    return mapped(
        engine.call(methods.USER_LIST, rpc.AuthUserListRequest(), timeout),
        lambda found: list(found.users),
    )


def change_password(
    engine: Engine, name: str, password: str, timeout: Duration | None
) -> Plan[None]:
    """Give a user another password."""
    request = rpc.AuthUserChangePasswordRequest(
        name=arguments.text("name", name), password=arguments.text("password", password)
    )
    return mapped(engine.call(methods.USER_CHANGE_PASSWORD, request, timeout), _nothing)


def grant_role(engine: Engine, name: str, role: str, timeout: Duration | None) -> Plan[None]:
    """Give a user a role."""
    request = rpc.AuthUserGrantRoleRequest(
        user=arguments.text("name", name), role=arguments.text("role", role)
    )
    return mapped(engine.call(methods.USER_GRANT_ROLE, request, timeout), _nothing)


def revoke_role(engine: Engine, name: str, role: str, timeout: Duration | None) -> Plan[None]:
    """Take a role from a user."""
    request = rpc.AuthUserRevokeRoleRequest(
        name=arguments.text("name", name), role=arguments.text("role", role)
    )
    return mapped(engine.call(methods.USER_REVOKE_ROLE, request, timeout), _nothing)


def add_role(engine: Engine, role: str, timeout: Duration | None) -> Plan[None]:
    """Add a role without permissions."""
    request = rpc.AuthRoleAddRequest(name=arguments.text("role", role))
    return mapped(engine.call(methods.ROLE_ADD, request, timeout), _nothing)


def delete_role(engine: Engine, role: str, timeout: Duration | None) -> Plan[None]:
    """Delete a role."""
    request = rpc.AuthRoleDeleteRequest(role=arguments.text("role", role))
    return mapped(engine.call(methods.ROLE_DELETE, request, timeout), _nothing)


def permissions(engine: Engine, role: str, timeout: Duration | None) -> Plan[list[Permission]]:
    """The permissions of a role."""
    request = rpc.AuthRoleGetRequest(role=arguments.text("role", role))
    return mapped(
        engine.call(methods.ROLE_GET, request, timeout),
        lambda found: [_permission(permission) for permission in found.perm],
    )


def roles(engine: Engine, timeout: Duration | None) -> Plan[list[str]]:
    """The names of all roles."""
    return mapped(
        engine.call(methods.ROLE_LIST, rpc.AuthRoleListRequest(), timeout),
        lambda found: list(found.roles),
    )


def grant_permission(
    engine: Engine,
    role: str,
    kind: PermissionKind,
    span: tuple[bytes, bytes],
    timeout: Duration | None,
) -> Plan[None]:
    """Let a role read or write a range."""
    allowed = _PERMISSIONS[arguments.choice("kind", kind, _PERMISSIONS)]
    permission = auth_pb2.Permission(permType=allowed, key=span[0], range_end=span[1])
    request = rpc.AuthRoleGrantPermissionRequest(name=arguments.text("role", role), perm=permission)
    return mapped(engine.call(methods.ROLE_GRANT, request, timeout), _nothing)


def revoke_permission(
    engine: Engine, role: str, span: tuple[bytes, bytes], timeout: Duration | None
) -> Plan[None]:
    """Revoke the permission for exactly this range."""
    request = rpc.AuthRoleRevokePermissionRequest(
        role=arguments.text("role", role), key=span[0], range_end=span[1]
    )
    return mapped(engine.call(methods.ROLE_REVOKE, request, timeout), _nothing)


def _permission(found: auth_pb2.Permission) -> Permission:
    kind = auth_pb2.Permission.Type.Name(found.permType).lower()
    return Permission(kind, found.key, found.range_end)
