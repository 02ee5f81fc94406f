"""An exception class for every error of a call, so that programs need not compare texts.

The errors of servers are `EtcdError`. The class follows from the text, or else from the gRPC
code. Wrong arguments are TypeError and ValueError, raised before anything is sent.
"""
# Errors of the API are named as the API names them, without a suffix.
# ruff: noqa: N818

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from pykvd.client.inputs import arguments
from pykvd.common.hints import note_hint
from pykvd.common.status import HOLDER_IN_QUEUE, NOT_A_NUMBER, OVERFLOW, Code

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import timedelta

    from pykvd.client.values import DeadLetter, Deletion


class EtcdError(Exception):
    """A call that failed: the gRPC `code` and the `message` of the server or the connection."""

    text: ClassVar[str] = ""
    """The message by which this class is recognized; empty if only the code counts."""
    default_code: ClassVar[Code] = Code.UNKNOWN
    """The usual gRPC code of this class."""

    def __init__(
        self, message: str = "", *, code: int | None = None, maybe_applied: bool = False
    ) -> None:
        super().__init__(message or self.text)
        self.message: str = message or self.text
        """The text of the server or the connection."""
        self.code: int = self.default_code if code is None else code
        """The gRPC status code."""
        self.maybe_applied = maybe_applied
        """Whether the server may have carried out the call nevertheless."""
        self.repeated = False
        """Whether an earlier attempt at this call may have been carried out before this failure."""
        self.timed_out = False
        """Whether the call was retried until its deadline; then this is the last error."""
        self.written: list[bytes] = []
        """The keys that a `put_many` had written when it failed."""
        self.maybe_written: list[bytes] = []
        """Further keys of a `put_many`, of which either all are written or none."""


# The following classes are the base classes of the API's errors, one for each gRPC code.


class InvalidArgument(EtcdError):
    """The server considers the request invalid."""

    default_code = Code.INVALID_ARGUMENT


class NotFound(EtcdError):
    """Something named in the request does not exist."""

    default_code = Code.NOT_FOUND


class FailedPrecondition(EtcdError):
    """The state of the cluster does not allow the request."""

    default_code = Code.FAILED_PRECONDITION


class OutOfRange(EtcdError):
    """A number is out of range."""

    default_code = Code.OUT_OF_RANGE


class ResourceExhausted(EtcdError):
    """A limit is reached."""

    default_code = Code.RESOURCE_EXHAUSTED


class PermissionDenied(EtcdError):
    """The user has no permission for the request."""

    text = "etcdserver: permission denied"
    default_code = Code.PERMISSION_DENIED


class Unauthenticated(EtcdError):
    """The caller is not logged in."""

    default_code = Code.UNAUTHENTICATED


class Unimplemented(EtcdError):
    """The server does not know the call."""

    default_code = Code.UNIMPLEMENTED


class Cancelled(EtcdError):
    """The call was cancelled."""

    default_code = Code.CANCELLED


class DataLoss(EtcdError):
    """Data is lost or differs between members."""

    default_code = Code.DATA_LOSS


class Unavailable(EtcdError):
    """No server can carry out the call now: none reached, connection lost, or no leader."""

    default_code = Code.UNAVAILABLE


class DeadlineExceeded(Unavailable, TimeoutError):
    """No response came within the time that the call was given."""

    default_code = Code.DEADLINE_EXCEEDED


# The client raises the following errors itself; they do not come from a server.


class PermanentlyUnavailable(Unavailable):
    """Waiting cannot help: the store's directory or its embedded server is gone."""


class ClientClosed(EtcdError, RuntimeError):
    """The client, or what was made from it, is closed."""

    text = "the client is closed"
    default_code = Code.CANCELLED


class LeaseLost(EtcdError):
    """The lease of a recipe has ended: expired, revoked, or not renewed in time."""

    text = "the lease is lost"


class LeaseLostWarning(RuntimeWarning):
    """A `with` block continued after its lock or its leadership was lost."""


class SessionExpired(LeaseLost):
    """The lease of a lock ended while waiting for the lock."""

    text = "mutex: session is expired"


class SemaphoreMismatch(FailedPrecondition):
    """The holders of a semaphore have given another `n` than the caller; a lock has `n` = 1."""


class NameConflict(FailedPrecondition):
    """A key that a double barrier or a schedule needs already holds another program's data."""

    text = HOLDER_IN_QUEUE


class InvalidSettings(ValueError):
    """The keys of `settings` do not fit their model; the text names each key and its cause."""

    def __init__(self, message: str, fields: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.fields: list[str] = list(fields)
        """The fields that are wrong; empty if only their combination is."""


class ElectionNotLeader(EtcdError):
    """The caller is not the leader of the election."""

    text = "election: not leader"


class ElectionNoLeader(EtcdError):
    """The election has no leader."""

    text = "election: no leader"


class KeyExists(EtcdError):
    """A key that was to be created exists already."""

    text = "key already exists"


class KeyChanged(FailedPrecondition):
    """An `undo` wrote nothing, because another client has changed its keys."""


class AmbiguousUndo(KeyChanged):
    """An `undo` of a prefix wrote nothing, because it could mean several deletions."""

    deletions: Sequence[Deletion] = ()
    """The deletions that could be meant, the oldest first."""


class NothingToUndo(NotFound):
    """`undo` found no such change in the history, or the change is compacted."""

    deletions: Sequence[Deletion] = ()
    """Deletions under the prefix that `revision` would undo, the oldest first."""


class QueueEmpty(TimeoutError):
    """No item came for this worker, although servers responded. This is no EtcdError."""


class JobFailed(Exception):
    """Raised by a queue's `result` if the job has failed for good. This is no EtcdError."""

    def __init__(self, message: str, dead_letter: DeadLetter | None = None) -> None:
        super().__init__(message)
        self.dead_letter = dead_letter
        """The dead letter, with the job's error and traceback."""


class JobNotFound(LookupError):
    """Raised by a queue's `result` if there is neither job nor result. This is no EtcdError."""


class Retry(Exception):
    """A job's handler raises this to fail the attempt, and have the job retried `after` seconds.

    Without `after`, the `retry_delay` applies. After the last attempt the job is a dead letter.
    Returning it acts like raising it. A bad `after` raises TypeError or ValueError at once.
    """

    def __init__(self, after: float | timedelta | None = None) -> None:
        if after is not None:
            arguments.delay("after", after)
        super().__init__(*(() if after is None else (after,)))
        self.after = after
        """The delay before the next attempt."""


class GiveUp(Exception):
    """A handler raises or returns `GiveUp(reason)` to make its job a dead letter at once."""


class TooManyClients(EtcdError):
    """More clients entered a double barrier than its count."""

    text = "too many clients"


# Servers return the following errors for requests about keys, values and transactions.


class EmptyKey(InvalidArgument):
    """A request without a key."""

    text = "etcdserver: key is not provided"


class KeyNotFound(InvalidArgument):
    """A put with `ignore_value` or `ignore_lease` names a key that does not exist."""

    text = "etcdserver: key not found"


class ValueProvided(InvalidArgument):
    """A put has both `ignore_value` and a value."""

    text = "etcdserver: value is provided"


class LeaseProvided(InvalidArgument):
    """A put has both `ignore_lease` and a lease."""

    text = "etcdserver: lease is provided"


class TooManyOps(InvalidArgument):
    """A transaction has more operations than `--max-txn-ops` allows."""

    text = "etcdserver: too many operations in txn request"


class DuplicateKey(InvalidArgument):
    """One transaction changes a key twice."""

    text = "etcdserver: duplicate key given in txn request"


class InvalidClientAPIVersion(InvalidArgument):
    """The API version that the client sent is not valid text."""

    text = "etcdserver: invalid client api version"


class InvalidSortOption(InvalidArgument):
    """A sort order or target that the server does not know."""

    text = "etcdserver: invalid sort option"


class Compacted(OutOfRange):
    """The history before `compact_revision` is compacted (0 if the server does not report it)."""

    text = "etcdserver: mvcc: required revision has been compacted"
    compact_revision: int = 0


class StoreRolledBack(Compacted):
    """A watch's store went back to an earlier revision: it was restored, or has lost its data.

    `compact_revision` is the revision that the store has now.
    """

    text = ""


class FutureRevision(OutOfRange):
    """The revision is not reached yet."""

    text = "etcdserver: mvcc: required revision is a future revision"


class NoSpace(ResourceExhausted):
    """The quota of a prefix is used up, or that of the store, which also raises an alarm."""

    text = "etcdserver: mvcc: database space exceeded"


class RequestTooLarge(InvalidArgument):
    """The request is larger than `--max-request-bytes`."""

    text = "etcdserver: request is too large"


class TooManyRequests(ResourceExhausted):
    """The server refuses the request because it is too far behind with applying its log."""

    text = "etcdserver: too many requests"


class WatchCanceled(Cancelled):
    """The server ended a watch."""

    text = "etcdserver: watch canceled"


class EmptyWatchRange(InvalidArgument):
    """A watch of a range that contains nothing."""

    text = "etcdserver: mvcc: watcher range is empty"


# Errors of leases.


class LeaseNotFound(NotFound):
    """The lease does not exist, or no longer."""

    text = "etcdserver: requested lease not found"


class LeaseExists(FailedPrecondition):
    """The lease id is in use."""

    text = "etcdserver: lease already exists"


class LeaseTTLTooLarge(OutOfRange):
    """The time to live is more than 9 000 000 000 seconds."""

    text = "etcdserver: too large lease TTL"


# Servers return the following errors for changes of the cluster's membership.


class MemberExists(FailedPrecondition):
    """The member id is taken."""

    text = "etcdserver: member ID already exist"


class PeerURLExists(FailedPrecondition):
    """Another member has this peer URL."""

    text = "etcdserver: Peer URLs already exists"


class NotEnoughStartedMembers(FailedPrecondition):
    """The change would leave too few running members."""

    text = "etcdserver: re-configuration failed due to not enough started members"


class InvalidMemberURLs(InvalidArgument):
    """The peer URLs cannot be parsed."""

    text = "etcdserver: given member URLs are invalid"


class MemberNotFound(NotFound):
    """No such member."""

    text = "etcdserver: member not found"


class MemberNotLearner(FailedPrecondition):
    """Only learners can be promoted."""

    text = "etcdserver: can only promote a learner member"


class LearnerNotReady(FailedPrecondition):
    """The learner lags behind too far to be promoted."""

    text = "etcdserver: can only promote a learner member which is in sync with leader"


class TooManyLearners(FailedPrecondition):
    """The cluster has as many learners as it may have."""

    text = "etcdserver: too many learner members in cluster"


class ClusterIDMismatch(FailedPrecondition):
    """The members belong to different clusters."""

    text = "etcdserver: cluster ID mismatch"


# Servers return the following errors for requests about users, roles and logins.


class RootUserNotExist(FailedPrecondition):
    """Auth needs a user `root`."""

    text = "etcdserver: root user does not exist"


class RootRoleNotExist(FailedPrecondition):
    """The user `root` needs the role `root`."""

    text = "etcdserver: root user does not have root role"


class UserExists(FailedPrecondition):
    """The user name is taken."""

    text = "etcdserver: user name already exists"


class UserEmpty(InvalidArgument):
    """The user name is empty; also the response to calls without a login while auth is on."""

    text = "etcdserver: user name is empty"


class UserNotFound(FailedPrecondition):
    """No such user."""

    text = "etcdserver: user name not found"


class RoleExists(FailedPrecondition):
    """The role name is taken."""

    text = "etcdserver: role name already exists"


class RoleNotFound(FailedPrecondition):
    """No such role."""

    text = "etcdserver: role name not found"


class RoleEmpty(InvalidArgument):
    """The role name is empty."""

    text = "etcdserver: role name is empty"


class AuthFailed(InvalidArgument):
    """Wrong user or password."""

    text = "etcdserver: authentication failed, invalid user ID or password"


class PermissionNotGiven(InvalidArgument):
    """A grant without a permission."""

    text = "etcdserver: permission not given"


class RoleNotGranted(FailedPrecondition):
    """The user does not have the role."""

    text = "etcdserver: role is not granted to the user"


class PermissionNotGranted(FailedPrecondition):
    """The role does not have the permission."""

    text = "etcdserver: permission is not granted to the role"


class AuthNotEnabled(FailedPrecondition):
    """Auth is off."""

    text = "etcdserver: authentication is not enabled"


class InvalidAuthToken(Unauthenticated):
    """The token is unknown or too old."""

    text = "etcdserver: invalid auth token"


class InvalidAuthManagement(InvalidArgument):
    """Root and its role cannot be removed, and a permission needs a non-empty range."""

    text = "etcdserver: invalid auth management"


class AuthOldRevision(InvalidArgument):
    """Users or roles have changed since the token was issued."""

    text = "etcdserver: revision of auth store is old"


# Servers return the following errors when the cluster's state prevents a request.


class NoLeader(Unavailable):
    """The member knows no leader."""

    text = "etcdserver: no leader"


class NotLeader(FailedPrecondition):
    """The call must be sent to the leader, and this member is not the leader."""

    text = "etcdserver: not leader"


class LeaderChanged(Unavailable):
    """The leader changed during the call."""

    text = "etcdserver: leader changed"


class NotCapable(FailedPrecondition):
    """The cluster's version is too old for the request."""

    text = "etcdserver: not capable"


class ServerStopped(Unavailable):
    """The server is shutting down."""

    text = "etcdserver: server stopped"


class RequestTimedOut(Unavailable):
    """The cluster did not agree in time; the change may still happen."""

    text = "etcdserver: request timed out"


class TimedOutLeaderFailure(RequestTimedOut):
    """A timeout, possibly because the leader failed."""

    text = "etcdserver: request timed out, possibly due to previous leader failure"


class TimedOutConnectionLost(RequestTimedOut):
    """A timeout, possibly because the connection between members was lost."""

    text = "etcdserver: request timed out, possibly due to connection lost"


class TimedOutAppliedIndex(RequestTimedOut):
    """The request timed out because the leader is behind with applying its log."""

    text = "etcdserver: request timed out, waiting for the applied index took too long"


class LeaderTransferTimedOut(RequestTimedOut):
    """The leadership transfer timed out."""

    text = "etcdserver: request timed out, leader transfer took too long"


class Unhealthy(Unavailable):
    """Too few members are connected."""

    text = "etcdserver: unhealthy cluster"


class Corrupt(DataLoss):
    """Members disagree; writes are refused."""

    text = "etcdserver: corrupt cluster"


class NotSupportedForLearner(FailedPrecondition):
    """A learner does not serve this call."""

    text = "etcdserver: rpc not supported for learner"


class BadLeaderTransferee(FailedPrecondition):
    """The target of a leadership transfer cannot lead."""

    text = "etcdserver: bad leader transferee"


class WrongDowngradeVersionFormat(InvalidArgument):
    """The version cannot be parsed."""

    text = "etcdserver: wrong downgrade target version format"


class InvalidDowngradeVersion(InvalidArgument):
    """A downgrade can only target the previous minor version."""

    text = "etcdserver: invalid downgrade target version"


class ClusterVersionUnknown(FailedPrecondition):
    """The cluster's version is not decided yet."""

    text = "etcdserver: cluster version not found during downgrade"


class DowngradeInProgress(FailedPrecondition):
    """A downgrade is going on."""

    text = "etcdserver: cluster has a downgrade job in progress"


class NoInflightDowngrade(FailedPrecondition):
    """No downgrade is going on."""

    text = "etcdserver: no inflight downgrade job"


class RequestCanceled(Cancelled):
    """The server cancelled the request."""

    text = "etcdserver: request canceled"


class NotANumber(FailedPrecondition):
    """`increment` found a value that is not the decimal text of a 64-bit number."""

    text = NOT_A_NUMBER


class NumberOverflow(OutOfRange):
    """The result of an `increment` does not fit into 64 bits with a sign."""

    text = OVERFLOW


_BY_CODE: dict[int, type[EtcdError]] = {
    kind.default_code: kind
    for kind in (
        InvalidArgument,
        NotFound,
        FailedPrecondition,
        OutOfRange,
        ResourceExhausted,
        PermissionDenied,
        Unauthenticated,
        Unimplemented,
        Cancelled,
        DataLoss,
        Unavailable,
        DeadlineExceeded,
    )
}


def _all_kinds(base: type[EtcdError]) -> list[type[EtcdError]]:
    return [base, *(kind for child in base.__subclasses__() for kind in _all_kinds(child))]


BY_TEXT: dict[str, type[EtcdError]] = {
    kind.text: kind for kind in _all_kinds(EtcdError) if kind.text
}
"""The class of each text of the API."""
BY_TEXT |= {
    # Before 3.7, etcd spelled "canceled" with two l's, so accept that text too.
    "etcdserver: request cancelled": RequestCanceled,
    "etcdserver: context deadline exceeded": DeadlineExceeded,
    # Some calls of etcd 3.5 leave out the prefix "etcdserver: ", so accept these texts too.
    "auth: user name is empty": UserEmpty,
    "auth: invalid auth token": InvalidAuthToken,
    "auth: permission denied": PermissionDenied,
}


def from_status(code: int, message: str, *, maybe_applied: bool = False) -> EtcdError:
    """Create the exception for a gRPC status, choosing its class by text, else by code."""
    kind = BY_TEXT.get(message) or _BY_CODE.get(code, EtcdError)
    error = kind(message, code=code, maybe_applied=maybe_applied)
    if kind is Unimplemented:
        note_hint(error)
    return error
