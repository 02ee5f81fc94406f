"""What a write to a claimed item means: a new job, or the progress of the present job."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.locks import tenures
from pykvd.client.txn import Condition, create_revision, mod_revision

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.values import KeyValue

OnRewrite = Literal["auto", "deliver", "progress"]

REPEATS_MAX: Final = 10
"""By default an item is set aside instead of this redelivery in a row."""
_OWN_PUT: Final = "was put by its own job, which would repeat for ever"
KEEPS_COMING: Final = f"was put again during {REPEATS_MAX} claims in a row"


class Rewritten(Exception):  # noqa: N818 - no error
    """Signals that a claimed item has a new job, to which the old job's outcome must not apply."""

    def __init__(self, now: KeyValue) -> None:
        self.now = now


class ClaimedItem:
    """An item while a worker has it."""

    def __init__(self, engine: Engine, pair: KeyValue, on_rewrite: str) -> None:
        self._engine = engine
        self.pair = pair
        """The item as this worker has seen it last."""
        self.key = pair.key
        self.on_rewrite = on_rewrite
        self.complaint = ""
        """The error's text if the item has to be set aside, because it would come for ever."""
        self._whole_key = prefix_of(engine) + pair.key
        self._block: tenures.Tenure | None = None

    def refuse_puts_of(self, block: tenures.Tenure) -> None:
        """Make this client raise if the claim's block, or a task that it starts, puts the item."""
        if self.on_rewrite == "auto":
            self._block = block
            self._engine.claimed[self._whole_key] = self._check_put

    def allow_puts(self) -> None:
        """End `refuse_puts_of`, unless this client has lost the item and claimed it again."""
        if self._engine.claimed.get(self._whole_key) == self._check_put:
            self._engine.claimed.pop(self._whole_key, None)

    def _check_put(self) -> None:
        if self._block in tenures.inherited():
            self.complain(_OWN_PUT)
            raise RuntimeError(self.complaint)

    def complain(self, reason: str) -> None:
        """Set `complaint`."""
        self.complaint = (
            f"the item {quoted(self.key)} {reason}, so it is set aside; save progress with "
            'job.progress or claim.progress, or use claim(on_rewrite="deliver") if each write is a '
            "new job"
        )

    def is_same_job(self) -> Condition:
        """A condition that the item exists, and that no new job was written to it."""
        if self.on_rewrite == "progress":
            return create_revision(self.key) == self.pair.create_revision
        return mod_revision(self.key) == self.pair.mod_revision
