"""history: every change of a key, or below a prefix, that the store still holds."""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvctl.connection.client import seconds
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.output.differences import INDENT, STYLES
from pykvctl.output.json import base64, pair_to_json
from pykvctl.output.prefix_history import show_prefix_history
from pykvctl.output.restores import restores_to_json, with_restores
from pykvctl.output.values import described, readable
from pykvctl.session import Session
from pykvctl.tasks.revision_times import progress_of_search
from pykvctl.terminal.fancy import present
from pykvctl.terminal.hints import hint_at_prefix
from pykvd.client.history.history import history as history_of
from pykvd.client.history.history import prefix_history
from pykvd.client.values import History, KeyChange
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.common.flags.values import BOOL, INT
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from rich.console import Console


@command(
    "history",
    usage="history [options] <key>",
    short_help="Lists the changes of a key since the last compaction",
    help="One line per change: revision, time (- if unknown), PUT or DELETE, version, what\n"
    "changed, value. A line that starts with # describes a compaction or a restore.\n"
    "With --prefix, one line per revision: revision, time, the numbers of created, updated\n"
    "and deleted keys, and their common prefix.",
)
@flag("--prefix", type=BOOL, default=False, help="List the revisions of all keys with this prefix")
@flag("--limit", type=INT, default=0, help="Number of newest changes to show (0: all)")
@flag("--keys-only", type=BOOL, default=False, help="Omit the values")
@flag(
    "--decode",
    type=BOOL,
    default=False,
    help="Decode values in a pipe too, and show objects in full",
)
def history(
    session: Session, args: list[str], prefix: bool, limit: int, keys_only: bool, decode: bool
) -> None:
    """Print the changes of a key or a prefix, oldest first."""
    if len(args) != 1:
        raise BadArgumentsError("history command needs one argument as key")
    key = os.fsencode(args[0])
    client = session.client
    timeout = seconds(session.timeout_s)
    client.check_readable(FROM_KEY if prefix and not key else key, session.timeout_s)
    if prefix:
        with progress_of_search(session) as progress:
            below = client.run(prefix_history(client.engine, key, max(limit, 0), timeout, progress))
        show_prefix_history(session, key, below)
        if not below:
            hint_at_prefix(session.streams, "history", args[0], is_range=True)
        return
    with progress_of_search(session) as progress:
        plan = history_of(client.engine, key, max(limit, 0), timeout, progress, digests=keys_only)
        found = client.run(plan)
    view = _View(found, keys_only, decode)
    present(
        session,
        lines=view.lines,
        value=lambda: _value(key, found, keys_only=keys_only),
        draw=view.draw,
    )
    if not found.changes and found.base is None:
        hint_at_prefix(session.streams, "history", args[0], is_range=False)


@dataclass(frozen=True)
class _View:
    """Formats the history of one key, as plain lines for a pipe or as a table for a terminal."""

    found: History
    keys_only: bool
    decode: bool

    def lines(self) -> Iterator[str]:
        if taken := self._taken(_summary if self.decode else quote):
            yield f"# {taken}"
        for change in with_restores(((e.revision, e) for e in self.found), self.found.restores):
            if isinstance(change, str):
                yield f"# {change}"
                continue
            value, details = self._value(change, decoded=self.decode)
            yield "\t".join([*self._cells(change), *value])
            yield from (INDENT + line for line in details)

    def draw(self, console: "Console") -> None:
        from rich.text import Text  # noqa: PLC0415

        if taken := self._taken(_summary):
            console.print(Text(taken, "dim"))
        titles = ["REVISION", "TIME", "TYPE", "VERSION", "CHANGED"]
        rows = [titles, *map(self._cells, self.found.changes)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        title, *heads = ("  ".join(map(str.ljust, row, widths)) for row in rows)
        if not self.keys_only:
            title += "  VALUE"
        console.print(Text(title, "bold"), soft_wrap=True)
        headed = (
            (each.revision, (head, each)) for head, each in zip(heads, self.found, strict=True)
        )
        for row in with_restores(headed, self.found.restores):
            if isinstance(row, str):
                console.print(Text(row, "dim"))
                continue
            head, change = row
            sign = "-" if change.after is None else "+" if change.before is None else "~"
            value, details = self._value(change, decoded=True)
            console.print(Text.assemble(head, "  ", ("".join(value), STYLES[sign])), soft_wrap=True)
            for line in details:
                console.print(Text(INDENT + line, STYLES.get(line[0], "")), soft_wrap=True)

    def _taken(self, show: Callable[[bytes], str]) -> str:
        """Say up to which revision a key's history is compacted, and the key's value then.

        Returns an empty text if nothing is compacted.
        """
        if not self.found.compact_revision:
            return ""
        text = f"changes up to revision {self.found.compact_revision} are compacted"
        base = self.found.base
        if base is None:
            return f"{text}; the key did not exist then"
        value = "there" if self.keys_only else show(base.value)
        return f"{text}; the key was {value} (version {base.version}, revision {base.mod_revision})"

    def _cells(self, change: KeyChange) -> list[str]:
        return [
            str(change.revision),
            _time(change) or "-",
            _kind(change),
            str(change.after.version) if change.after else "-",
            ",".join(_changed(change)) or "nothing",
        ]

    def _value(self, change: KeyChange, *, decoded: bool) -> tuple[list[str], list[str]]:
        """Return the cell for a change's value, if any, and the detail lines below the row."""
        if self.keys_only:
            return [], []
        if change.after is None:
            return ["-"], []
        value = change.after.value
        if not decoded:
            return [quote(value)], []
        before = change.before.value if change.before else None
        return [_summary(value)], described(before, value, whole=self.decode)[1]


def _summary(value: bytes) -> str:
    return readable(value).summary


def _kind(change: KeyChange) -> str:
    return "DELETE" if change.after is None else "PUT"


def _time(change: KeyChange) -> str | None:
    return f"{change.time:%Y-%m-%dT%H:%M:%SZ}" if change.time else None


def _changed(change: KeyChange) -> list[str]:
    """Name what a change did to a key: `created`, `deleted`, or changed `value` or `lease`."""
    _, before, after, _ = change
    if after is None:
        return ["deleted"]
    if before is None:
        return ["created"] if after.version == 1 else ["value"]
    return [name for name in ("value", "lease") if getattr(before, name) != getattr(after, name)]


def _value(key: bytes, found: History, *, keys_only: bool) -> object:
    return {
        "key": base64(key),
        "compactRevision": found.compact_revision,
        "restores": restores_to_json(found.restores),
        "base": pair_to_json(found.base, keys_only=keys_only),
        "changes": [
            {
                "revision": change.revision,
                "time": _time(change),
                "type": _kind(change),
                "changed": _changed(change),
                "kv": pair_to_json(change.after, keys_only=keys_only),
            }
            for change in found.changes
        ],
    }
