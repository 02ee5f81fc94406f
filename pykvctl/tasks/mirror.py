"""Copies one cluster's keys to another, and follows its changes.

A transaction of the source stays one transaction. All writes put or delete given
keys, in the order of the source, so any of them may be sent again when its outcome is unknown: the
mirror outlives failures of both clusters. With a bookmark it also outlives its own process.

A mirror deletes a key only when the source's history shows its deletion, or when asked to prune.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import groupby

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.connection.watcher import Watch
from pykvctl.errors import CommandError, RequestError
from pykvctl.tasks.mirror_bookmark import (
    REPEATABLE_TXN,
    Bookmark,
    MirrorPosition,
    Origin,
    is_origin,
)
from pykvctl.tasks.mirror_leftovers import (
    delete_if_unchanged,
    deleted_between,
    prunable,
    warning_of_leftovers,
)
from pykvctl.tasks.mirror_route import Route
from pykvd.client.errors import Compacted
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

# The most bytes in one request of the initial copy; by default servers accept 1.5 MiB.
BATCH_BYTES = 512 * 1024


@dataclass
class Mirror:
    """Copies the keys of a prefix from one cluster to another, and keeps the copy up to date.

    A transaction of the destination has `ops_max` operations at most. With `prunes`, each start
    deletes the destination's keys that the source lacks; otherwise a copy warns of them, if
    `counts_leftovers`. `written` counts keys.
    Methods raise RequestError, the compaction of what was not copied yet among others, and
    CommandError for a write that the mirror must not make.
    """

    route: Route
    ops_max: int
    bookmark: Bookmark | None
    warn: Callable[[str], None]
    prunes: bool = False
    counts_leftovers: bool = True
    written: int = 0

    def __post_init__(self) -> None:
        if self.bookmark:
            # Reserve one operation of each transaction for updating the bookmark, the key that
            # stores the mirror's position.
            self.ops_max = max(1, self.ops_max - 1)

    def run(self, revision: int) -> None:
        """Mirror changes from the saved position or `revision`; without either, copy all first."""
        self.route.check_outside_source(self.route.new_prefix)
        if self.prunes and not self.route.may_list_copies():
            raise CommandError(
                f"--prune needs permission to read the prefix {quote(self.route.new_prefix)} in "
                "the destination"
            )
        if self.bookmark:
            self.route.check_outside_source(self.bookmark.origin_key)
            self._follow(self._resume(self.bookmark, revision))
        elif revision:
            self._follow(self._without_copy(MirrorPosition(revision)))
        else:
            self._follow(self._copy(self._pages()))

    def way_out(self, revision: int) -> str:
        """Return advice for the user after the source compacted revisions that the mirror needs."""
        bookmark = self.bookmark
        advice = "run the command again" + (" without --rev" if revision else "")
        if bookmark and bookmark.position.revision:
            advice = f"delete the key {quote(bookmark.key)} in the destination and {advice}"
        if self.prunes:
            advice += "; if the source has lost data, leave out --prune, which deletes the copies"
        elif revision or (bookmark and bookmark.position.revision):
            advice += "; keys that the source lacks stay in the destination"
        return f"to copy all keys anew, {advice}"

    def _resume(self, bookmark: Bookmark, revision: int) -> MirrorPosition:
        """Return the position at which mirroring resumes, first copying all keys if needed."""
        dest_revision = bookmark.read()
        sample = self.route.sample()
        own = Origin(
            cluster_id=f"{sample.header.cluster_id:x}",
            prefix=os.fsdecode(self.route.prefix),
            dest_prefix=os.fsdecode(self.route.new_prefix),
            dest_revision=dest_revision,
        )
        name = quote(bookmark.key)
        earlier = bookmark.origin
        if earlier and earlier.prefix != own.prefix and not sample.kvs:
            # Refuse a --prefix that looks mistyped, so that it cannot overwrite the saved position
            # (bookmark) of a working mirror.
            raise CommandError(
                f"the source has no key below {quote(own.prefix)}, and the bookmark {name} is of a "
                f"mirror from {quote(earlier.prefix)}",
                hint="correct --prefix, or choose another --bookmark",
            )
        mismatch = _mismatch(bookmark, own, sample.header.revision)
        if bookmark.position.revision and not mismatch:
            if not revision and self.route.lacks(sample, bookmark.position.revision):
                self.warn(
                    f"the destination lacks keys that are older than the bookmark {name}; if that "
                    "bookmark is another mirror's, delete it to copy all keys anew"
                )
            return self._without_copy(bookmark.position)
        pages = None
        if mismatch or not revision:
            pages = self._pages_as_reached(bookmark, own, sample.header.revision)
        if mismatch:
            self.warn(f"the bookmark {name} {mismatch}; {_action(pages, revision)}")
            if pages:
                pages = self._skip_to_present(bookmark, pages.revision)
        if not bookmark.keeps_origin:
            self.warn(
                f"without permission to read and write {quote(bookmark.origin_key)}, the mirror "
                "cannot recognize its bookmark, or resume its first copy"
            )
        if revision and not pages:
            bookmark.record(own, MirrorPosition())
            return self._without_copy(MirrorPosition(revision))
        pages = pages or self._pages()
        bookmark.record(replace(own, copy_revision=pages.revision), MirrorPosition())
        position = self._copy(pages)
        bookmark.record(own, position)
        return position

    def _pages_as_reached(self, bookmark: Bookmark, own: Origin, newest: int) -> Pages | None:
        """Return the source's pairs at the revision that an earlier run of these prefixes reached.

        That run was interrupted in its copy, or its source had another cluster ID. Its revision
        lets the mirror find all deletions since. Returns None if there was no such run, or if the
        source, which is at the revision `newest`, cannot serve that revision.
        """
        earlier = bookmark.origin
        if not (earlier and earlier.prefixes == own.prefixes and 0 < bookmark.reached <= newest):
            return None
        try:
            return self._pages(bookmark.reached)
        except RequestError as error:
            if not error.is_a(Compacted):
                raise
        if earlier.cluster_id == own.cluster_id:
            self.warn("the source has compacted the revision of the unfinished copy; copying anew")
        return None

    def _skip_to_present(self, bookmark: Bookmark, reached: int) -> Pages:
        """Delete the keys that a new source has deleted since `reached`; return its present pairs.

        The source may have been moved by a snapshot, or may have a history of its own. So its old
        values must not be replayed into the destination.
        """
        pages = self._pages()
        deleted = map(self.route.new_key, deleted_between(self.route, reached, pages.revision))
        keys = [key for key in deleted if key not in self._own_keys]
        for key in keys:
            self.route.check_outside_source(key)
        # The copy is no longer whole. Keep the earlier origin and its revision until the deletions
        # are done, so that an interrupted run can continue with either source.
        assert bookmark.origin
        bookmark.record(replace(bookmark.origin, copy_revision=reached), MirrorPosition())
        for batch in _batches(map(_delete, keys), self.ops_max):
            self._write(batch, MirrorPosition())
        return pages

    def _pages(self, revision: int = 0) -> Pages:
        bounds = key_range(self.route.prefix, prefix=True)
        return Pages(self.route.source, bounds, None, revision=revision)

    def _copy(self, pages: Pages) -> MirrorPosition:
        """Copy all keys as of one revision; returns the position after it."""
        warning = ""
        if self.prunes:
            self._prune(pages.revision)
        elif self.counts_leftovers:
            # Count before the copy, when a new destination has no keys to list.
            warning = warning_of_leftovers(self.route, pages.revision, self._own_keys)
        ops = (self._put(pair) for pair in pages if not self._is_other_origin(pair))
        for batch in _batches(ops, self.ops_max):
            self._write(batch, MirrorPosition())
        if warning:
            self.warn(warning)
        return MirrorPosition(pages.revision + 1)

    def _without_copy(self, start: MirrorPosition) -> MirrorPosition:
        """Prune, if asked to, for a run that follows from `start` on; returns `start`."""
        if self.prunes:
            self._prune(min(start.revision, self.route.sample().header.revision))
        return start

    @property
    def _own_keys(self) -> tuple[bytes, ...]:
        return (self.bookmark.key, self.bookmark.origin_key) if self.bookmark else ()

    def _prune(self, revision: int) -> None:
        """Delete the destination's keys that the source lacks at `revision`, if `prunable`."""
        found, warning = prunable(self.route, revision, self._own_keys)
        if found:
            self.warn(
                f"deleting keys that the source lacks ({len(found)}, such as {quote(found[0].key)})"
            )
        if warning:
            self.warn(warning)
        position = self.bookmark.position if self.bookmark else MirrorPosition()
        # Keep each batch of deletions one below the server's limit of operations per transaction,
        # because each deletion is a nested transaction, whose inner operation counts against that
        # limit too.
        for batch in _batches(map(delete_if_unchanged, found), max(1, self.ops_max - 1)):
            self._write(batch, position)

    def _follow(self, start: MirrorPosition) -> None:
        """Watch the source from a position on, and apply every change to the destination."""
        key, range_end = key_range(self.route.prefix, prefix=True)
        request = rpc.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=start.revision,
            progress_notify=bool(self.bookmark),
        )
        with Watch(self.route.source, request) as watch:
            for update in watch:
                if update.response.canceled:
                    code = "OutOfRange" if update.response.compact_revision else "Canceled"
                    raise RequestError(code, update.reason)
                self._replay(update.response.events, start)
                if update.is_progress:
                    # Advance the mirror's saved position even if only unmirrored keys have changed.
                    # Otherwise a compaction of the source could pass that revision, and the mirror
                    # could not resume.
                    self._write([], MirrorPosition(update.response.header.revision + 1))

    def _replay(self, events: Iterable[kvpb.Event], start: MirrorPosition) -> None:
        for revision, group in groupby(events, key=lambda event: event.kv.mod_revision):
            ops = [self._op(event) for event in group if not self._is_other_origin(event.kv)]
            made = start.made if start.revision == revision else 0
            while made < len(ops):
                batch = ops[made : made + self.ops_max]
                made += len(batch)
                self._write(
                    batch,
                    MirrorPosition(revision, made)
                    if made < len(ops)
                    else MirrorPosition(revision + 1),
                )

    def _write(self, ops: list[rpc.RequestOp], position: MirrorPosition) -> None:
        """Apply operations at the destination, and save the mirror's `position` atomically.

        The position is saved only if the mirror has a --bookmark key.
        """
        if self.bookmark:
            self.bookmark.write(ops, position)
        elif ops:
            self.route.destination.unary(REPEATABLE_TXN, rpc.TxnRequest(success=ops), None)
        self.written += len(ops)

    def _is_other_origin(self, pair: kvpb.KeyValue) -> bool:
        """Whether a pair of the source is another mirror's origin, and would replace this one's.

        A mirror in the other direction leaves such a key. The pair of a deletion has version 0.
        """
        if not self.bookmark or self.route.new_key(pair.key) != self.bookmark.origin_key:
            return False
        return not pair.version or is_origin(pair.value)

    def _op(self, event: kvpb.Event) -> rpc.RequestOp:
        if event.type == kvpb.Event.PUT:
            return self._put(event.kv)
        return _delete(self._target(event.kv.key))

    def _put(self, pair: kvpb.KeyValue) -> rpc.RequestOp:
        put = rpc.PutRequest(key=self._target(pair.key), value=pair.value)
        return rpc.RequestOp(request_put=put)

    def _target(self, key: bytes) -> bytes:
        """The destination's key for one of the source, if the mirror may write it."""
        target = self.route.new_key(key)
        self.route.check_outside_source(target)
        if target in self._own_keys:
            raise CommandError(
                f"the source's key {quote(key)} would replace this mirror's own {quote(target)}",
                hint="choose another --bookmark",
            )
        return target


def _delete(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))


def _batches(ops: Iterable[rpc.RequestOp], ops_max: int) -> Iterator[list[rpc.RequestOp]]:
    """Group operations into batches that stay within a request's limits of count and size."""
    batch: list[rpc.RequestOp] = []
    size = 0
    for op in ops:
        if batch and (len(batch) == ops_max or size + op.ByteSize() > BATCH_BYTES):
            yield batch
            batch = []
            size = 0
        batch.append(op)
        size += op.ByteSize()
    if batch:
        yield batch


def _mismatch(bookmark: Bookmark, own: Origin, source_revision: int) -> str:
    """Return why a saved position (bookmark) does not fit the mirror `own`; else ""."""
    found = bookmark.origin or own
    if found.cluster_id != own.cluster_id:
        return f"is of another source, the cluster {quote(found.cluster_id)}"
    if found.prefixes != own.prefixes:
        return f"is of a mirror from {quote(found.prefix)} to {quote(found.dest_prefix)}"
    if bookmark.reached > source_revision:
        return f"is at revision {bookmark.reached}, but the source only at {source_revision}"
    return ""


def _action(pages: Pages | None, revision: int) -> str:
    """Say how a mirror starts whose bookmark does not fit: with `pages`, at `revision`, or anew."""
    if pages:
        since = f"since revision {pages.revision}"
        return f"copying all keys anew, and deleting those that the source has deleted {since}"
    return f"starting at revision {revision}" if revision else "copying all keys anew"
