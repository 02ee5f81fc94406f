"""Calls for operators: members, maintenance, quotas, users and roles.

`endpoint` is the member to call; by default any.
"""

from __future__ import annotations

import weakref
from contextlib import closing
from typing import TYPE_CHECKING, Self

from pykvd.client.core.misuse import refuse_if_closed
from pykvd.client.core.time_slice import TimeSlice
from pykvd.client.inputs import arguments, requests
from pykvd.client.runtime.endings import Closer
from pykvd.client.services import calls, quotas
from pykvd.client.services.snapshots import Snapshot
from pykvd.common.caller_warnings import warn_caller

if TYPE_CHECKING:
    import os
    from collections.abc import Iterable

    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.engine import Engine
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.services.calls import AlarmKind, PermissionKind
    from pykvd.client.values import (
        Alarm,
        AuthStatus,
        HashResult,
        Member,
        Permission,
        Quota,
        Status,
    )
    from pykvd.common.clocks import Duration


class _Service:
    def __init__(self, runner: Runner, engine: Engine) -> None:
        self._runner = runner
        self._engine = engine

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._engine.pool}>"


class Cluster(_Service):
    """The members of the cluster; `AsyncClient.cluster`."""

    async def members(
        self, *, linearizable: bool = True, timeout: Duration | None = None
    ) -> list[Member]:
        """All members; `linearizable=False` asks a single member, also without a leader."""
        return await self._runner.run(
            calls.members(self._engine, timeout, linearizable=linearizable)
        )

    async def add(
        self, peer_urls: Iterable[str], *, learner: bool = False, timeout: Duration | None = None
    ) -> Member:
        """Add a member; start it afterwards. Raises PeerURLExists, TooManyLearners or Unhealthy."""
        return await self._runner.run(
            calls.add_member(self._engine, peer_urls, timeout, learner=learner)
        )

    async def remove(self, member_id: int, *, timeout: Duration | None = None) -> list[Member]:
        """Remove a member; returns the remaining ones. Raises MemberNotFound or Unhealthy."""
        return await self._runner.run(calls.remove_member(self._engine, member_id, timeout))

    async def update(
        self, member_id: int, peer_urls: Iterable[str], *, timeout: Duration | None = None
    ) -> list[Member]:
        """Change the peer URLs of a member; raises MemberNotFound or PeerURLExists."""
        return await self._runner.run(
            calls.update_member(self._engine, member_id, peer_urls, timeout)
        )

    async def promote(self, member_id: int, *, timeout: Duration | None = None) -> list[Member]:
        """Make a learner a voter; raises LearnerNotReady, MemberNotLearner or MemberNotFound."""
        return await self._runner.run(calls.promote_member(self._engine, member_id, timeout))


class Maintenance(_Service):
    """Maintenance of members; `AsyncClient.maintenance`."""

    async def status(
        self, endpoint: str | None = None, *, timeout: Duration | None = None
    ) -> Status:
        """The status of a member."""
        return await self._runner.run(calls.status(self._engine, endpoint, timeout))

    async def defragment(
        self, endpoint: str | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Defragment a member's store, which releases disk space.

        Gives a RuntimeWarning if any member is still at its quota.
        """
        await self._runner.run(calls.defragment(self._engine, endpoint, timeout))

    async def hash_kv(
        self, revision: int = 0, endpoint: str | None = None, *, timeout: Duration | None = None
    ) -> HashResult:
        """The hash of a member's history up to a revision (0: the current one)."""
        return await self._runner.run(calls.hash_kv(self._engine, revision, endpoint, timeout))

    async def hash(self, endpoint: str | None = None, *, timeout: Duration | None = None) -> int:
        """The hash of a member's whole store."""
        return await self._runner.run(calls.hash_(self._engine, endpoint, timeout))

    async def move_leader(
        self, target: int, endpoint: str | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Transfer leadership to a member; `endpoint` must be the leader's.

        Raises NotLeader or BadLeaderTransferee.
        """
        await self._runner.run(calls.move_leader(self._engine, target, endpoint, timeout))

    async def alarms(self, *, timeout: Duration | None = None) -> list[Alarm]:
        """The active alarms."""
        return await self._runner.run(calls.alarms(self._engine, timeout))

    async def arm(
        self, member_id: int, kind: AlarmKind = "NOSPACE", *, timeout: Duration | None = None
    ) -> list[Alarm]:
        """Raise an alarm."""
        return await self._runner.run(calls.arm(self._engine, member_id, kind, timeout))

    async def disarm(
        self, member_id: int, kind: AlarmKind = "NOSPACE", *, timeout: Duration | None = None
    ) -> list[Alarm]:
        """Disarm an alarm; returns the disarmed ones.

        Gives a RuntimeWarning if the cause is still there, or if only other alarms are active.
        """
        return await self._runner.run(calls.disarm(self._engine, member_id, kind, timeout))

    async def save_snapshot(
        self,
        path: str | os.PathLike[str],
        *,
        endpoint: str | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Save a snapshot of a member's store, as `pykvctl snapshot save` does; returns its bytes.

        The file gets mode 0600, and replaces `path` only when it is complete, checked and synced.
        `timeout` applies to each chunk; without one the download may take any time. Gives a
        RuntimeWarning if the member cannot confirm that it is up to date. Raises OSError, and
        DataLoss for a wrong checksum. `pykvd.backup.restore_snapshot` restores the file.
        """
        from pykvd.client.services.saving import SnapshotFile  # noqa: PLC0415 - seldom needed

        output = SnapshotFile(arguments.path("path", path))
        snapshot = Snapshot.for_saving(self._engine, endpoint, timeout)
        with closing(snapshot), closing(output):
            await self._runner.run_blocking(output.open)
            while chunks := await self._runner.run(snapshot.batch()):
                await self._runner.run_blocking(output.write, *chunks)
            await self._runner.run_blocking(output.publish)
        return snapshot.checksum.size

    def snapshot(
        self, endpoint: str | None = None, *, timeout: Duration | None = None
    ) -> SnapshotReader:
        """Download a snapshot of a member's store in chunks; `timeout` applies to each chunk.

        `save_snapshot` writes a file. Gives a RuntimeWarning if the result is never read, or if the
        member cannot confirm that it is up to date.
        """
        return SnapshotReader(self._runner, Snapshot(self._engine, endpoint, timeout))


class SnapshotReader:
    """Iterates the chunks of a snapshot file; raises at the end if its checksum is wrong."""

    def __init__(self, runner: Runner, snapshot: Snapshot) -> None:
        self._runner = runner
        self._snapshot = snapshot
        self._closer = Closer(runner, snapshot, self)
        self._slice = TimeSlice()
        text = (
            "the result of snapshot() was never read, so nothing was downloaded or saved: "
            "maintenance.save_snapshot(path) writes a file"
        )
        self._unread = weakref.finalize(self, warn_caller, text, may_raise=False)

    def __repr__(self) -> str:
        return f"<SnapshotReader of {self._snapshot.source}>"

    def close(self) -> None:
        """Cancel the download."""
        self._unread.detach()
        self._closer.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        self._unread.detach()
        piece = await self._runner.run(self._slice.fetching(self._snapshot.next()))
        if piece is None:
            raise StopAsyncIteration
        return piece

    async def __aenter__(self) -> Self:
        refuse_if_closed("download", is_closed=self._snapshot.closed)
        return self

    async def __aexit__(self, *error: object) -> None:
        if any(error):
            self._unread.detach()
        self._closer.close()


class Quotas(_Service):
    """Limits on the live keys under a prefix, which etcd does not have; `AsyncClient.quotas`."""

    async def set(
        self,
        prefix: Data,
        *,
        max_bytes: int | None = None,
        max_keys: int | None = None,
        warn: bool = False,
        timeout: Duration | None = None,
    ) -> Quota:
        """Create the quota of a prefix, or replace its limits; writes beyond it raise NoSpace.

        If the prefix has many keys, the result is still `counting`; `list` shows when that ends.
        """
        request = quotas.set_request(prefix, max_bytes, max_keys, warn=warn)
        return await self._runner.run(quotas.set_(self._engine, request, timeout))

    async def delete(self, prefix: Data, *, timeout: Duration | None = None) -> None:
        """Remove the quota of a prefix; raises NotFound if it has none."""
        await self._runner.run(quotas.delete(self._engine, prefix, timeout))

    async def list(self, *, timeout: Duration | None = None) -> list[Quota]:
        """The quotas over keys that the user may read or write, with their usage."""
        return await self._runner.run(quotas.list_(self._engine, timeout))


class Auth(_Service):
    """Users, roles and permissions; `AsyncClient.auth`."""

    async def status(self, *, timeout: Duration | None = None) -> AuthStatus:
        """Whether auth is on."""
        return await self._runner.run(calls.auth_status(self._engine, timeout))

    async def enable(self, *, timeout: Duration | None = None) -> None:
        """Turn auth on; needs a user `root` with the role `root`.

        Raises RootUserNotExist or RootRoleNotExist.
        """
        await self._runner.run(calls.enable_auth(self._engine, timeout))

    async def disable(self, *, timeout: Duration | None = None) -> None:
        """Turn auth off."""
        await self._runner.run(calls.disable_auth(self._engine, timeout))

    async def add_user(
        self, name: str, password: str | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Add a user; without a password it can log in only by a TLS certificate with its name.

        Raises UserExists.
        """
        await self._runner.run(calls.add_user(self._engine, name, password, timeout))

    async def delete_user(self, name: str, *, timeout: Duration | None = None) -> None:
        """Delete a user; raises UserNotFound."""
        await self._runner.run(calls.delete_user(self._engine, name, timeout))

    async def users(self, *, timeout: Duration | None = None) -> list[str]:
        """The names of all users."""
        return await self._runner.run(calls.users(self._engine, timeout))

    async def user_roles(self, name: str, *, timeout: Duration | None = None) -> list[str]:
        """The roles of a user; raises UserNotFound."""
        return await self._runner.run(calls.user_roles(self._engine, name, timeout))

    async def change_password(
        self, name: str, password: str, *, timeout: Duration | None = None
    ) -> None:
        """Change a user's password; raises UserNotFound."""
        await self._runner.run(calls.change_password(self._engine, name, password, timeout))

    async def grant_role(self, name: str, role: str, *, timeout: Duration | None = None) -> None:
        """Grant a user a role; raises UserNotFound or RoleNotFound."""
        await self._runner.run(calls.grant_role(self._engine, name, role, timeout))

    async def revoke_role(self, name: str, role: str, *, timeout: Duration | None = None) -> None:
        """Revoke a role from a user; raises UserNotFound or RoleNotGranted."""
        await self._runner.run(calls.revoke_role(self._engine, name, role, timeout))

    async def add_role(self, role: str, *, timeout: Duration | None = None) -> None:
        """Add a role without permissions; raises RoleExists."""
        await self._runner.run(calls.add_role(self._engine, role, timeout))

    async def delete_role(self, role: str, *, timeout: Duration | None = None) -> None:
        """Delete a role; raises RoleNotFound."""
        await self._runner.run(calls.delete_role(self._engine, role, timeout))

    async def roles(self, *, timeout: Duration | None = None) -> list[str]:
        """The names of all roles."""
        return await self._runner.run(calls.roles(self._engine, timeout))

    async def permissions(self, role: str, *, timeout: Duration | None = None) -> list[Permission]:
        """The permissions of a role; raises RoleNotFound."""
        return await self._runner.run(calls.permissions(self._engine, role, timeout))

    async def grant_permission(
        self,
        role: str,
        kind: PermissionKind,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        timeout: Duration | None = None,
    ) -> None:
        """Grant a role to `read`, `write` or `readwrite` a key, a range or a prefix.

        Raises RoleNotFound.
        """
        span = requests.span(key, end, prefix=prefix)
        await self._runner.run(calls.grant_permission(self._engine, role, kind, span, timeout))

    async def revoke_permission(
        self,
        role: str,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        timeout: Duration | None = None,
    ) -> None:
        """Revoke the permission for exactly this key, range or prefix.

        Raises RoleNotFound or PermissionNotGranted.
        """
        span = requests.span(key, end, prefix=prefix)
        await self._runner.run(calls.revoke_permission(self._engine, role, span, timeout))
