"""Limits log lines that repeat while a state lasts."""

#: The most distinct log texts whose repetitions are counted.
TEXTS_MAX = 256


class Repeats:
    """Selects which of many equal lines to write: the first, second, fourth, eighth and so on."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def wants(self, text: str) -> bool:
        """Count a line; returns whether to write it."""
        if text not in self._counts and len(self._counts) >= TEXTS_MAX:
            self._counts.clear()
        count = self._counts[text] = self._counts.get(text, 0) + 1
        return count & (count - 1) == 0
