"""Repeats the changes of one cluster in another at their own revisions.

The destination holds the same history up to some revision, for instance because it was restored
from a snapshot. A watch brings the later revisions. Leases and compactions have no events, so each
round asks the source for them, and makes them at the destination once that has caught up.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvctl.errors import CommandError
from pykvctl.tasks.clusters import LONG_S, granted_ttls, oldest_revision, revision_of
from pykvctl.tasks.destinations import (
    PART_BYTES,
    ChangeBatch,
    FilledDestination,
    MovedOnError,
    PlainDestination,
)
from pykvd.client import AsyncClient, Event
from pykvd.client.errors import (
    Compacted,
    EtcdError,
    NoSpace,
    RoleNotFound,
    StoreRolledBack,
    Unimplemented,
    UserNotFound,
)
from pykvd.client.values import HashResult, Quota
from pykvd.common.formats import BUMP_REVISION
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from pykvd.client.aio.watch import Watch

#: A timeout so short that a watch's `get` returns only events that have arrived already.
AT_ONCE = 1e-6
#: Seconds per round of replication. The destination has caught up if it reaches the source's
#: revision within one round.
LEVEL_S = 1.0
#: A batch ends with the revision in which it reaches this many events, or `PART_BYTES`.
BATCH_EVENTS = 1000
#: A replayed put may name a lease that has since ended at the source, so that its TTL is unknown.
#: The destination grants such a lease with this TTL; the deletion of its keys is replayed soon
#: afterwards.
SHORT_TTL = 60

Destination = FilledDestination | PlainDestination
Tell = Callable[[str], object]

START_AGAIN = "start again from a new snapshot, with an empty data directory"
#: The name under which the final comparison reports users and roles.
ACCOUNTS = "users and roles"
_PAGE = 200
_NAMED = 5


class Replicator:
    """Applies each change of the source cluster to its copy, at the same revision.

    `copy` is the client that reads the copy, and `destination` writes to it.

    The methods raise CommandError where the revisions cannot be kept, and EtcdError.
    """

    def __init__(
        self, source: AsyncClient, copy: AsyncClient, destination: Destination, tell: Tell
    ) -> None:
        self._source = source
        self._copy = copy
        self._destination = destination
        self._tell = tell
        self.applied = 0
        """The last revision that the destination has; 0 before it was checked."""
        self._compacted = 1
        self._leases: set[int] = set()
        #: `_listed` has the source's leases at the start of the last replication round; `_ended`
        #: has the leases that were known before and had ended by then.
        self._listed: set[int] = set()
        self._ended: set[int] = set()
        #: An event that was already taken from the watch, and that begins the next batch.
        self._ahead: list[Event] = []

    async def run(self, stop: asyncio.Event, *, until_level: bool) -> bool:
        """Replicate until one round after `stop` is set, or with `until_level` until caught up.

        Returns whether the destination has caught up with the source.
        """
        try:
            await self._check_history()
            self._tell(f"following from revision {self.applied + 1}")
            async with self._source.watch(
                "", prefix=True, start_revision=self.applied + 1, patience=None
            ) as watch:
                return await self._follow(watch, stop, until_level=until_level)
        except StoreRolledBack:
            raise CommandError(
                f"the source went back to an earlier revision: {START_AGAIN}"
            ) from None
        except Compacted:
            raise CommandError(
                f"the source has compacted revisions that the destination lacks: {START_AGAIN}"
            ) from None
        except MovedOnError as error:
            cause = await self._cause(error.revision) or "another client writes to it"
            raise CommandError(f"{error}, the destination has moved on: {cause}") from None

    async def _check_history(self) -> None:
        """Refuse a destination whose content differs from the source's at the same revision."""
        at = await revision_of(self._copy)
        newest = await revision_of(self._source)
        if at > newest:
            problem = f"the destination is at revision {at}, the source at {newest}"
            if at > BUMP_REVISION:
                problem += " (restore a copy with --bump-revision 0, or use --data-dir)"
        elif not (await compare_keys(self._source, self._copy, at))[0]:
            problem = f"source and destination differ at revision {at}"
        else:
            await self._destination.begin(at)
            self._leases = set(await self._copy.leases())
            self.applied = at
            return
        cause = await self._cause(at) or "it is not a copy, or another client has written to it"
        raise CommandError(f"{problem}: {cause}")

    async def _cause(self, revision: int) -> str:
        """Explain an unexpected revision at the destination, if a lease expiry there caused it.

        Returns an empty text for any other cause.
        """
        with suppress(Compacted, TimeoutError):
            async with self._copy.watch(
                "", prefix=True, start_revision=revision, prev_kv=True
            ) as watch:
                event = await watch.get(5 * LEVEL_S)
            lease = event.previous.lease if event.deleted and event.previous else 0
            if lease and not await granted_ttls(self._copy, [lease]):
                return (
                    f"lease {lease:x} expired at the destination, which used up a revision\n"
                    f"way out: {START_AGAIN}, unless the clients have moved already. Run the "
                    "destination only while this command runs: start the command first, and for "
                    "a pause stop the destination first, with no client connected to it"
                )
        return ""

    async def _follow(self, watch: "Watch", stop: asyncio.Event, *, until_level: bool) -> bool:
        was_level = False
        while True:
            is_last = stop.is_set()
            started = time.monotonic()
            newest = await self._round(watch, 5 * LEVEL_S if is_last else LEVEL_S)
            is_level = self.applied >= newest
            if is_last or (is_level and until_level):
                return is_level
            if is_level and not was_level:
                self._tell(f"level at revision {self.applied}")
            elif was_level and not is_level:
                self._tell(f"behind: at revision {self.applied} of {newest}")
            was_level = is_level
            while not stop.is_set() and (left := started + LEVEL_S - time.monotonic()) > 0:
                await self._replay(await self._receive(watch, left))

    async def _round(self, watch: "Watch", seconds: float) -> int:
        """Try to catch up with the source's present state; returns its revision."""
        await revision_of(self._source)
        self._listed = set(await self._source.leases())
        missing = self._leases - self._listed
        self._ended = missing - (await granted_ttls(self._source, missing)).keys()
        # Read the source's revision only after listing its leases. Replaying up to that revision
        # then deletes the keys of every lease that was found to have ended.
        newest = await revision_of(self._source)
        deadline = time.monotonic() + seconds
        while self.applied < newest and (left := deadline - time.monotonic()) > 0:
            await self._replay(await self._receive(watch, left))
        batch = ChangeBatch(grants=await granted_ttls(self._source, self._listed - self._leases))
        if self.applied >= newest:
            batch.revokes = self._ended
        oldest = await oldest_revision(self._source, self._compacted, self.applied)
        if self._compacted < oldest <= self.applied:
            batch.compact_revision = self._compacted = oldest
        await self._apply(batch)
        return newest

    async def _receive(self, watch: "Watch", seconds: float) -> list[Event]:
        """The events of the next revisions; none if nothing comes in time."""
        events, self._ahead = self._ahead, []
        size = 0
        with suppress(TimeoutError):
            while not self._ahead:
                # All events of a revision arrive together, so stopping at a timeout cannot split a
                # revision.
                event = await watch.get(AT_ONCE if events else seconds)
                size += len(event.key) + len(event.value)
                is_full = size > PART_BYTES // 2 or len(events) >= BATCH_EVENTS
                if is_full and events and event.revision != events[-1].revision:
                    self._ahead.append(event)
                else:
                    events.append(event)
        return events

    async def _replay(self, events: list[Event]) -> None:
        if not events:
            return
        revisions = {event.revision for event in events}
        if revisions != set(range(self.applied + 1, self.applied + 1 + len(revisions))):
            # The watch has skipped a revision, so treat that as a compaction: older etcd releases
            # silently omit the deletions of the revision at which they were compacted.
            raise Compacted
        new = {event.kv.lease for event in events} - self._leases - {0}
        ttls = dict.fromkeys(new, SHORT_TTL) | await granted_ttls(self._source, new)
        await self._apply(ChangeBatch(grants=ttls, events=events))
        self.applied = events[-1].revision

    async def _apply(self, batch: ChangeBatch) -> None:
        try:
            await self._destination.apply(batch, self.applied)
        except NoSpace as error:
            if prefixes := await _full_prefixes(self._copy, batch.events):
                names = some_of(map(quote, prefixes))
                raise CommandError(
                    f"{error}\nway out: the destination's quota for {names} is full. Raise it with "
                    "`pykvctl quota set`, or remove it with `pykvctl quota delete`, and rerun this "
                    "command without --data-dir"
                ) from None
            raise
        self._leases.update(batch.grants)
        self._leases -= batch.revokes

    async def is_identical(self) -> bool:
        """Whether nothing is left to copy; prints a comparison if revisions and leases match."""
        self.applied = await revision_of(self._source)
        if await revision_of(self._copy) != self.applied:
            return False
        self._listed = set(await self._source.leases())
        if set(await self._copy.leases()) != self._listed:
            return False
        return not await self.compare()

    async def compare(self) -> list[str]:
        """Print a comparison once the destination has caught up; return the differing parts."""
        await revision_of(self._copy)
        try:
            keys = await compare_keys(self._source, self._copy, self.applied)
        except Compacted:
            raise CommandError(f"cannot compare: revision {self.applied} was compacted") from None
        results = {
            "keys": keys,
            "leases": await self._compare_leases(),
            ACCOUNTS: await compare_auth(self._source, self._copy),
        }
        for name, (is_same, detail) in results.items():
            self._tell(f"{name}: {'same' if is_same else 'DIFFERENT'} ({detail})")
        different = [name for name, (is_same, _) in results.items() if not is_same]
        verdict = "differ" if different else "are identical"
        self._tell(f"source and destination {verdict} at revision {self.applied}")
        for name, client in (("source", self._source), ("destination", self._copy)):
            if (revision := await revision_of(client)) != self.applied:
                self._tell(f"the {name} is being written to: it is at revision {revision} by now")
        return different

    async def _compare_leases(self) -> tuple[bool, str]:
        """Compare both sides' leases as listed in the last round; a busy source has newer ones."""
        theirs = await granted_ttls(self._source, self._listed)
        ours = await granted_ttls(self._copy, theirs.keys() | self._ended)
        # The source may have granted the id of an ended lease again, with another TTL.
        if reused := {each: ttl for each, ttl in theirs.items() if ours.get(each, ttl) != ttl}:
            await self._apply(ChangeBatch(grants=reused))
            ours |= await granted_ttls(self._copy, reused)
        different = sorted(each for each in theirs | ours if theirs.get(each) != ours.get(each))
        if different:
            return False, some_of(f"{each:x}" for each in different)
        return True, str(len(theirs))


async def _full_prefixes(copy: AsyncClient, events: list[Event]) -> list[bytes]:
    """The prefixes whose quota has no room for refused events; none if the store itself is full."""
    with suppress(EtcdError):
        if not await copy.maintenance.alarms():
            return [each.prefix for each in await copy.quotas.list() if _may_refuse(each, events)]
    return []


def _may_refuse(quota: Quota, events: list[Event]) -> bool:
    """Whether a quota is too small for the events' puts, if nothing is deleted or overwritten."""
    puts = [each for each in events if each.key.startswith(quota.prefix) and not each.deleted]
    if quota.warn or not puts:
        return False
    keys = (quota.used_keys or 0) + sum(1 for each in puts if each.kv.version == 1)
    size = (quota.used_bytes or 0) + sum(len(each.key) + len(each.value) for each in puts)
    return keys > (quota.max_keys or keys) or size > (quota.max_bytes or size)


async def compare_keys(source: AsyncClient, copy: AsyncClient, revision: int) -> tuple[bool, str]:
    """Whether both have the same keys at a revision, and how that is known. Raises Compacted."""
    there = await _hash(source, revision)
    here = await _hash(copy, revision)
    # A hash covers the history since the last compaction, so two hashes are comparable only if both
    # sides are compacted at the same revision.
    if there and here and max(there.compact_revision, 1) == max(here.compact_revision, 1):
        if there.hash == here.hash:
            return True, f"hash {there.hash}"
        # Different hashes prove nothing while no key exists: the hash then depends on how far a
        # compaction has got.
        if await source.count("", prefix=True, revision=revision):
            return False, f"hash {there.hash} at the source, {here.hash} at the destination"
    theirs, ours = (
        each.scan("", prefix=True, revision=revision, page_size=_PAGE, timeout=LONG_S)
        for each in (source, copy)
    )
    async for pair in theirs:
        if pair != await anext(ours, None):
            return False, "compared one by one"
    return await anext(ours, None) is None, "compared one by one"


async def _hash(client: AsyncClient, revision: int) -> HashResult | None:
    """Return a store's hash at a revision; None if the server refuses it as compacted.

    etcd 3.4 refuses even the revision that it is compacted at.
    """
    with suppress(Compacted):
        return await client.maintenance.hash_kv(revision, timeout=LONG_S)
    return None


async def accounts(client: AsyncClient) -> dict[str, object]:
    """The roles of each user and the permissions of each role, by "user NAME" or "role NAME"."""
    auth = client.auth
    found: dict[str, object] = {}
    for user in await auth.users():
        with suppress(UserNotFound):
            found[f"user {user}"] = sorted(await auth.user_roles(user))
    for role in await auth.roles():
        with suppress(RoleNotFound):
            # Skip the permissions of the role root: it may do everything, which only etcd 3.5 and
            # later list.
            found[f"role {role}"] = role == "root" or sorted(await auth.permissions(role))
    return found


async def compare_auth(source: AsyncClient, copy: AsyncClient) -> tuple[bool, str]:
    """Whether both have the same users and roles, and the details."""
    theirs = await accounts(source)
    ours = await accounts(copy)
    different = sorted(each for each in theirs | ours if theirs.get(each) != ours.get(each))
    users = sum(each.startswith("user ") for each in theirs)
    text = f"users: {users}, roles: {len(theirs) - users}"
    # etcd 3.4 has no AuthStatus call.
    with suppress(Unimplemented):
        there = await source.auth.status()
        here = await copy.auth.status()
        if there.enabled != here.enabled:
            different.append("whether authentication is on")
        elif users and not different and there.revision > here.revision:
            # Passwords cannot be compared, because no call returns their hashes. But each password
            # change raises the auth revision, so report a higher one at the source as a difference.
            lacking = there.revision - here.revision
            different.append(f"changes that only the source has: {lacking}, perhaps of passwords")
    return (False, some_of(different)) if different else (True, text)


async def passwords_may_differ(source: AsyncClient, copy: AsyncClient) -> bool:
    """Whether there are users, and no equal auth revisions suggest that their passwords match."""
    if not await source.auth.users():
        return False
    try:
        return (await source.auth.status()).revision != (await copy.auth.status()).revision
    except Unimplemented:
        return True


def some_of(names: Iterable[str]) -> str:
    """The first few names, and how many others there are."""
    listed = list(names)
    others = f" and {len(listed) - _NAMED} more" if len(listed) > _NAMED else ""
    return ", ".join(listed[:_NAMED]) + others
