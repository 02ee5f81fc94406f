"""backup restore --into: restore keys of a running cluster to an archived moment."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from pykvctl.commands.backup import describe, explained, progress_of_objects
from pykvctl.connection.endpoints import parse_endpoints
from pykvctl.connection.ranges import is_beside, key_range
from pykvctl.errors import CommandError, RequestError
from pykvctl.output.differences import Difference, show_differences
from pykvctl.session import Session
from pykvd.backup.moments import Moment
from pykvd.backup.selection import Selection
from pykvd.backup.verbs import reading
from pykvd.backup.write_back import Change, batches, changes, transaction
from pykvd.common.gotext.quoting import quote
from pykvd.common.methods import RANGE, TXN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import KeyValue

#: Pairs in one answer at most: few, because each value may have 1.5 MiB. Keys alone are small.
PAGE_PAIRS = 64
PAGE_KEYS = 1000
#: The target size of an answer, in bytes.
PAGE_BYTES = 4 << 20


class WriteBack:
    """Compares selected keys of a cluster with archived ones, and writes the differences."""

    def __init__(
        self,
        session: Session,
        into: str,
        selection: Selection,
        folders: Sequence[bytes],
        *,
        only_missing: bool,
    ) -> None:
        """Keys that exist beside `folders`, and below none of them, are left alone."""
        self._folders = folders
        self._neighbour = b""
        self._session = session
        self._selection = selection
        self._only_missing = only_missing
        endpoints = parse_endpoints(into.split(","))
        self._client = session.connect(endpoints, session.flags, prompt="Password: ")
        key, _ = key_range(selection.prefixes[0], prefix=True)
        self._start = self._range(rpc.RangeRequest(key=key, count_only=True)).header
        self._written = self._skipped = self._refused = self._leased = self._neighbours = 0

    def run(
        self, url: str, moment: Moment, key_file: str, *, dry_run: bool, keys_only: bool
    ) -> None:
        """Print each difference after it is written; a dry run only prints."""
        session, cluster_id = self._session, self._start.cluster_id
        moment = replace(moment, cluster_id=cluster_id)
        with (
            explained(),
            progress_of_objects(session, "reading") as progress,
            reading(url, self._selection, moment, key_file=key_file, progress=progress) as found,
        ):
            restored, archived = found
            progress(0, 0)
            session.streams.error_line(f"Read {describe(restored)}")
            for warning in restored.warnings:
                self._warn(warning)
            if restored.history and restored.history.cluster_id != cluster_id:
                self._warn(
                    f"the keys are from cluster {restored.history.cluster_id:x}, and this is "
                    f"cluster {cluster_id:x}"
                )
            wanted = self._wanted(archived)
            shown = wanted if dry_run else self._write_all(wanted)
            heads = {"from": self._start.revision, "to": restored.revision, "dry_run": dry_run}
            show_differences(
                session, (Difference(*each) for each in shown), heads, keys_only=keys_only
            )
        self._sum_up(restored.revision, dry_run=dry_run)

    def _sum_up(self, revision: int, *, dry_run: bool) -> None:
        if self._leased:
            self._warn(f"{self._leased} keys with a lease were left alone")
        if self._session.printer.name == "simple" and not dry_run:
            skipped = f"; {self._skipped} had changed meanwhile" if self._skipped else ""
            self._session.streams.line(
                f"{self._written} keys were written, as they were at revision {revision}{skipped}"
            )
        if self._refused:
            raise CommandError(f"the cluster refused {self._refused} keys")
        if self._neighbours:
            raise CommandError(
                f"{self._neighbours} keys such as {quote(self._neighbour)} only begin like the "
                "--prefix and were left alone: end it with /, or add --any-prefix to change them"
            )

    def _warn(self, text: str) -> None:
        self._session.streams.error_line(f"Warning: {text}")

    def _range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        return self._client.unary(RANGE, request, self._session.full_timeout_s)

    def _present(self) -> Iterator[KeyValue]:
        """The selected pairs, each page at its own revision, so that a compaction does no harm."""
        most = PAGE_KEYS if self._only_missing else PAGE_PAIRS
        for prefix in self._selection.prefixes:
            key, end = key_range(prefix, prefix=True)
            request = rpc.RangeRequest(
                key=key, range_end=end, limit=8, keys_only=self._only_missing
            )
            while True:
                page = self._range(request)
                yield from (each for each in page.kvs if each.key in self._selection)
                if not (page.more and page.kvs):
                    break
                request.key = page.kvs[-1].key + b"\0"
                request.limit = max(1, min(most, PAGE_BYTES * len(page.kvs) // page.ByteSize()))

    def _wanted(self, archived: Iterable[KeyValue]) -> Iterator[Change]:
        for change in changes(self._present(), archived):
            if self._only_missing and change.present:
                continue
            if change.is_leased:
                self._leased += 1
            elif change.present and self._is_neighbour(change.key):
                self._neighbours += 1
                self._neighbour = self._neighbour or change.key
            elif change.present and change.present.mod_revision > self._start.revision:
                self._skip(change)
            else:
                yield change

    def _is_neighbour(self, key: bytes) -> bool:
        beside = [is_beside(key, each) for each in self._folders if key.startswith(each)]
        return bool(beside) and all(beside)

    def _skip(self, change: Change) -> None:
        self._skipped += 1
        self._warn(f"{quote(change.key)} has changed meanwhile and is left alone")

    def _write_all(self, wanted: Iterable[Change]) -> Iterator[Change]:
        try:
            for batch in batches(wanted):
                yield from self._write(batch)
        except RequestError as error:
            raise CommandError(
                f"{error}; {self._written} keys were written: run the command again"
            ) from None

    def _write(self, batch: Sequence[Change]) -> Iterator[Change]:
        """Write a batch, in halves on a conflict or if too large; yields the written changes."""
        refusal = ""
        try:
            request, timeout_s = transaction(batch), self._session.full_timeout_s
            succeeded = self._client.unary(TXN, request, timeout_s, quiet=True).succeeded
        except RequestError as error:
            if error.code != "InvalidArgument" and "larger than max" not in error.details:
                raise
            succeeded, refusal = False, str(error)
        if succeeded:
            self._written += len(batch)
            yield from batch
        elif len(batch) > 1:
            yield from self._write(batch[: len(batch) // 2])
            yield from self._write(batch[len(batch) // 2 :])
        elif refusal:
            self._refused += 1
            self._warn(f"{quote(batch[0].key)} was not written: {refusal}")
        else:
            self._skip(batch[0])
