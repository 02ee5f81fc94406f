"""Finds this cluster's history among those of an archive, and the one that it has replaced."""

from pykvd.cluster.archiver.archive_formats import history_of
from pykvd.cluster.archiver.change_feed import ChangeFeed
from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.node.local_member import LocalMember
from pykvd.store.archive import PARENT_KEY
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.names import History
from pykvd.store.mvcc.tables import META_TABLE


def own_histories(catalog: Catalog, local: LocalMember) -> list[RestorableHistory]:
    """The histories that may be this cluster's, the newest first."""
    return _like(catalog, history_of(local))


def _like(catalog: Catalog, history_id: History) -> list[RestorableHistory]:
    """The histories that differ from one only in their number, the newest first."""
    own = history_id._replace(number=0)
    found = [each for each in catalog.histories[::-1] if each.id._replace(number=0) == own]
    # The head of a lineage comes before what it has replaced, whatever their labels say.
    return sorted(found, key=lambda each: -len(catalog.lineage(each))) if found[1:] else found


async def is_own(parts: Parts, feed: ChangeFeed | None, history: RestorableHistory) -> bool:
    """Whether this store had the history's newest state; without an identity, provably."""
    newest = history.newest
    if newest.end > parts.journal.index or newest.last > parts.journal.revision:
        # A later leader wrote it, unless the data directory is an older copy.
        await parts.source.reads.read_barrier()
    term = parts.source.raft.term_of(newest.end)
    if newest.end > parts.journal.index or (term and newest.term and term != newest.term):
        return False
    proof = await (feed or ChangeFeed(parts.source, 0)).leads_on_from(newest.last, newest.crc)
    return proof or (proof is None and bool(history.id.identity))


async def find_parent(
    parts: Parts, feed: ChangeFeed | None, catalog: Catalog
) -> tuple[int, int | None]:
    """The history that --force-new-cluster, a restore or a new feature level replaced.

    Returns its number, and its last writer if the catalog has it.
    """
    backend = parts.source.applier.store.backend
    meta = await backend.read(lambda environment: environment.table(META_TABLE))
    parent = int(dict(meta).get(PARENT_KEY, b"0"), 16)
    former = parts.source.applier.cluster.former
    named = [e for identity in former for e in catalog.histories if e.id.identity == identity]
    named += [each for each in catalog.histories if each.id.number == parent]
    of_format_1 = History(parts.source.local.cluster_id, 0, 1)
    for history in [] if named else _like(catalog, of_format_1):
        named += [history] if await is_own(parts, feed, history) else []
    if named:
        return named[0].id.number, named[0].newest.writer
    return parent, None
