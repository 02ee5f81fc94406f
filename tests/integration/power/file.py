"""The model of a file: its content in the page cache, and what the disk may have instead."""

from random import Random

PAGE = 4096
SECTOR = 512


def _pages(start: int, end: int) -> range:
    return range(start // PAGE, -(-end // PAGE))


def _resize(data: bytearray, size: int) -> None:
    data[size:] = bytes(max(0, size - len(data)))


class File:
    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)
        # Versions since the last sync, oldest first, each with the step that replaced it.
        self._old_pages: dict[int, list[tuple[int, bytearray]]] = {}
        self._old_sizes: list[tuple[int, int]] = []

    def write(self, step: int, offset: int, data: bytes) -> None:
        end = offset + len(data)
        if end > len(self.data):
            self.resize(step, end)
        self._keep_pages(step, offset, end)
        self.data[offset:end] = data

    def resize(self, step: int, size: int) -> None:
        if size < len(self.data):
            self._keep_pages(step, size, len(self.data))
        self._old_sizes.append((step, len(self.data)))
        _resize(self.data, size)

    def _keep_pages(self, step: int, start: int, end: int) -> None:
        for page in _pages(start, end):
            old = self.data[page * PAGE : (page + 1) * PAGE].ljust(PAGE, b"\0")
            self._old_pages.setdefault(page, []).append((step, old))

    def sync(self, begun: int) -> None:
        """Make durable what was changed before the step at which the sync began."""

        def later(versions):
            return [(step, old) for step, old in versions if step > begun]

        pages = self._old_pages.items()
        self._old_pages = {page: left for page, versions in pages if (left := later(versions))}
        self._old_sizes = later(self._old_sizes)

    def sync_range(self, start: int, end: int) -> None:
        """Make these pages durable, and as much of the size as it takes to read them."""
        for page in _pages(start, end):
            self._old_pages.pop(page, None)
        self._old_sizes = [(step, max(size, end)) for step, size in self._old_sizes]

    def synced(self) -> bytes:
        """The content without any change that was not synced."""
        data, sizes = self._padded()
        for page, versions in self._old_pages.items():
            data[page * PAGE : (page + 1) * PAGE] = versions[0][1]
        return bytes(data[: sizes[0]])

    def torn(self, rng: Random) -> bytes:
        """A possible content: the size and each page or sector have any version since the sync."""
        unit, chance = rng.choice([(PAGE, 0), (PAGE, 0.1), (PAGE, 0.5), (SECTOR, 0.5), (PAGE, 1)])
        data, sizes = self._padded()
        for page, versions in self._old_pages.items():
            for at in range(0, PAGE, unit):
                if rng.random() < chance:
                    start = page * PAGE + at
                    data[start : start + unit] = rng.choice(versions)[1][at : at + unit]
        return bytes(data[: rng.choice([sizes[-1], rng.choice(sizes)])])

    def _padded(self) -> tuple[bytearray, list[int]]:
        """A copy with room for every old page, and the possible sizes, oldest first."""
        sizes = [size for _, size in self._old_sizes] + [len(self.data)]
        return self.data.ljust(max(sizes) + PAGE, b"\0"), sizes
