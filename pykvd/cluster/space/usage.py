"""How much of the backend quota a member's store takes."""

import math

from pykvd.common.etcd.quota import SHORT
from pykvd.store.apply.applier import Applier


class Usage:
    """Compares the store's size with its quota; a `quota` of 0 or less means no limit."""

    def __init__(self, applier: Applier, quota: int) -> None:
        self._applier = applier
        self._backend = applier.store.backend
        #: The quota in bytes, or infinity.
        self.limit = quota if quota > 0 else math.inf

    @property
    def size(self) -> int:
        """A lower bound, in bytes, of the store file's size after the next commit."""
        return max(self._backend.size, self.used)

    @property
    def used(self) -> int:
        """A lower bound of the bytes in use in the store's file after the next commit."""
        return self._backend.size_in_use + self._backend.uncommitted_bytes

    def is_short(self) -> bool:
        """Whether this member's quota is nearly used up, or any member has the alarm NOSPACE."""
        return self._applier.space_exceeded or self.size >= SHORT * self.limit
