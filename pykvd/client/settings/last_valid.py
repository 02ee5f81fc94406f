"""Finds the last valid settings while the stored values fail the validation of the program's model.

The store's earlier revisions have those settings only until they are compacted. So a process that
knows them saves them in the *fallback key*, `<prefix>.last-valid-<hash of the fields' names>`, as
JSON with `"format": 1` and the fields of `Fallback`.
"""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.history.replaying import Replay, compact_revision
from pykvd.client.inputs.requests import range_request
from pykvd.client.services import batches
from pykvd.client.services.recipe_keys import FALLBACK

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.settings.model import SettingsModel
    from pykvd.client.values import Event, KeyValue

FORMAT: Final = 1


class Fallback(NamedTuple):
    """The content of a fallback key."""

    values: dict[str, bytes]
    """The stored value of each field that had a key."""
    revision: int
    """A revision at which the keys had these values."""
    replaces: str
    """The `digest` of the invalid values that this fallback stands in for.

    A process whose model accepts the stored values normally deletes the fallback key. It does not
    while they have this digest: another process, with a stricter model, has refused these very
    values and still needs the fallback.
    """

    def encoded(self) -> str:
        """Return the fallback key's JSON. Decoding `values` is safe: valid settings are UTF-8."""
        texts = {name: data.decode() for name, data in self.values.items()}
        fields = {"format": FORMAT, **self._asdict(), "values": texts}
        return json.dumps(fields, ensure_ascii=False)


def fallback_of(pair: KeyValue | None) -> Fallback | None:
    """Decode a fallback key; None if it is missing or its value is not in the expected format."""
    with suppress(ValueError, AttributeError, RecursionError):
        match pair and json.loads(pair.value):
            case {"format": 1, "values": texts, "revision": int(at), "replaces": str(replaces)}:
                assert pair
                values = {name: text.encode() for name, text in texts.items()}
                # Cap the revision: a fallback key imported from another store names that store's
                # revision, which may be far higher than any here.
                return Fallback(values, min(at, pair.mod_revision), replaces)
    return None


def fallback_name(fields: Iterable[str]) -> str:
    """Return the fallback key for these field names, without the prefix; it is no field's key."""
    return f"{FALLBACK}{digest(dict.fromkeys(fields, b''))}"


def digest(values: Mapping[str, bytes]) -> str:
    """Return a short hash of the fields' names and values."""
    pairs = sorted((name, data.hex()) for name, data in values.items())
    return sha256(json.dumps(pairs).encode()).hexdigest()[:16]


def read_keys(
    engine: Engine, model: SettingsModel[Any], names: list[str], revision: int, deadline: float
) -> Plan[dict[str, KeyValue]]:
    """Read the key `<prefix><name>` of each name at `revision` (0 is now); omit missing keys."""
    keys = [model.key(name) for name in names]
    found = yield from batches.read(engine, keys, revision, engine.left(deadline))
    return {name: each for name, each in zip(names, found, strict=True) if each}


def values_of(stored: Mapping[str, KeyValue]) -> dict[str, bytes]:
    """Return the same mapping with each KeyValue replaced by its value."""
    return {name: each.value for name, each in stored.items()}


class HistorySearch:
    """Searches the history backwards for valid settings; raises DeadlineExceeded at `deadline`."""

    def __init__(self, engine: Engine, model: SettingsModel[Any], deadline: float) -> None:
        self._engine = engine
        self._model = model
        self._deadline = deadline
        self._range = range_request(model.prefix, prefix=True, count_only=True)

    def newest_valid(
        self, oldest: int, suspect: int, last: int
    ) -> Plan[tuple[dict[str, bytes], int] | None]:
        """Return the newest valid values and a revision that had them; None if there are none.

        The search covers the revisions from `oldest` up to, but not including, `last`.

        `suspect` is the revision that probably made the settings invalid. The history from there on
        is searched first, and the older history only if that finds nothing.
        """
        while True:
            compacted = yield from compact_revision(self._engine, self._range, self._time_left())
            first = max(oldest, compacted, 1) + 1
            middle = max(first, min(suspect, last))
            with suppress(errors.Compacted):  # start over after a further compaction
                found = yield from self._before_changes(middle, last)
                return found or (yield from self._before_changes(first, middle - 1))

    def _before_changes(self, first: int, last: int) -> Plan[tuple[dict[str, bytes], int] | None]:
        """Return the newest valid values that were replaced in the revisions `first` to `last`.

        The revision just before that replacement is returned with them.
        """
        names = self._model.names
        keys = {self._model.key(name) for name in names}
        revisions: list[int] = []

        def take(events: list[Event]) -> None:
            if any(event.key in keys for event in events):
                revisions.append(events[0].revision - 1)

        def check_time(_done: int, _total: int) -> None:
            self._time_left()

        replay = Replay(self._engine, self._range, last, self._time_left(), check_time)
        yield from replay.run(first, take)
        for revision in reversed(revisions):
            self._time_left()
            with suppress(errors.Compacted):
                stored = yield from read_keys(
                    self._engine, self._model, names, revision, self._deadline
                )
                if self._model.accepts(values := values_of(stored)):
                    return values, revision
        return None

    def _time_left(self) -> float:
        if self._engine.clock() >= self._deadline:
            raise errors.DeadlineExceeded(
                "the settings are invalid, and the search of their history has timed out"
            )
        return self._engine.left(self._deadline)
