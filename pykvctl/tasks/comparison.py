"""Compares a copy with its source: keys and their history, leases, users and roles."""

from collections.abc import Iterable
from contextlib import suppress

from pykvctl.tasks.clusters import LONG_S
from pykvd.client import AsyncClient
from pykvd.client.errors import Compacted, RoleNotFound, Unimplemented, UserNotFound
from pykvd.client.values import HashResult

_PAGE = 200
_NAMED = 5


async def compare_keys(source: AsyncClient, copy: AsyncClient, revision: int) -> tuple[bool, str]:
    """Whether both have the same keys at a revision, and how that is known. Raises Compacted."""
    there, here = await _hash(source, revision), await _hash(copy, revision)
    # A hash covers the history since the last compaction.
    if there and here and max(there.compact_revision, 1) == max(here.compact_revision, 1):
        if there.hash == here.hash:
            return True, f"hash {there.hash}"
        # While no key exists, the hash depends on how far a compaction has got.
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
    """None if a server only hashes later revisions: etcd 3.4 refuses the one it is compacted at."""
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
            # Root may do everything, which etcd lists from 3.5 on.
            found[f"role {role}"] = role == "root" or sorted(await auth.permissions(role))
    return found


async def compare_auth(source: AsyncClient, copy: AsyncClient) -> tuple[bool, str]:
    """Whether both have the same users and roles, and the details."""
    theirs, ours = await accounts(source), await accounts(copy)
    different = sorted(each for each in theirs | ours if theirs.get(each) != ours.get(each))
    users = sum(each.startswith("user ") for each in theirs)
    text = f"users: {users}, roles: {len(theirs) - users}"
    with suppress(Unimplemented):  # etcd 3.4
        there, here = await source.auth.status(), await copy.auth.status()
        if there.enabled != here.enabled:
            different.append("whether authentication is on")
        elif users and not different and there.revision > here.revision:
            # No call returns the hash of a password, but each change raises this revision.
            lacking = there.revision - here.revision
            different.append(f"changes that only the source has: {lacking}, perhaps of passwords")
    return (False, some_of(different)) if different else (True, text)


def some_of(names: Iterable[str]) -> str:
    """The first few names, and how many others there are."""
    listed = list(names)
    others = f" and {len(listed) - _NAMED} more" if len(listed) > _NAMED else ""
    return ", ".join(listed[:_NAMED]) + others
