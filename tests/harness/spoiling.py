"""An archive's directory that acknowledges snapshots, but does not keep them whole."""

from pykvd.store.archive.stores import DirectoryStore


def spoil_snapshots(patch, left):
    """Keep only `left(size)` bytes of each new snapshot."""
    _store_snapshots_as(patch, lambda data: data[: left(len(data))])


def alter_snapshots(patch):
    """Flip a bit in the last byte of each new snapshot."""
    _store_snapshots_as(patch, lambda data: data[:-1] + bytes([data[-1] ^ 1]))


def _store_snapshots_as(patch, changed):
    write = DirectoryStore.write

    def spoiling(store, path, pieces):
        if "-snapshot-" not in path:
            return write(store, path, pieces)
        data = b"".join(pieces)
        write(store, path, [changed(data)])
        return len(data)

    patch.setattr(DirectoryStore, "write", spoiling)
