"""An archive's directory that acknowledges snapshots, but does not keep them whole."""

from pykvd.store.archive.stores import DirectoryStore


def spoil_snapshots(patch, left):
    """Keep only `left(size)` bytes of each new snapshot."""
    write = DirectoryStore.write

    def spoiling(store, path, pieces):
        if "-snapshot-" not in path:
            return write(store, path, pieces)
        data = b"".join(pieces)
        write(store, path, [data[: left(len(data))]])
        return len(data)

    patch.setattr(DirectoryStore, "write", spoiling)
