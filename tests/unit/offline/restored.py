"""The target of a restore, and the data directory that the restore leaves."""

from pathlib import Path

from pykvd.offline.restore import Target
from pykvd.store.datadir.storage import Storage, open_storage
from pykvd.store.mvcc.backend.environment import Environment

THREE = "m1=http://h1:2380,m2=http://h2:2380,m3=http://h3:2380"
#: As etcd computes them for these URLs and the token `tok`.
TOKEN = "tok"


def target(folder: Path, name: str = "m1", **changes: object) -> Target:
    """A member of a new cluster of three."""
    options: dict[str, object] = {
        "name": name,
        "initial_cluster": THREE,
        "initial_cluster_token": TOKEN,
        "initial_advertise_peer_urls": f"http://h{name[-1]}:2380",
        "data_dir": folder / name,
    }
    return Target(**(options | changes))  # type: ignore[arg-type]  # one dict for all types


def opened(bootstrapped: Target) -> Storage:
    """The directory as a starting member opens it, which finds nothing to found."""

    def fail(error: BaseException) -> None:
        raise error

    return open_storage(
        bootstrapped.data_dir,
        bootstrapped.wal_dir,
        bootstrap=None,
        sync=False,
        post=lambda work: work(),
        on_failure=fail,
    )


def closed(storage: Storage) -> None:
    """Let go of the directory."""
    storage.wal.close()
    storage.backend.close()
    storage.lock.__exit__(None, None, None)


def tables(data_dir: Path) -> dict[str, list[tuple[bytes, bytes]]]:
    """All tables of a member's store."""
    environment = Environment.open_latest(data_dir / "member" / "db", sync=False)
    try:
        names = ("kv", "lease", "alarm", "member", "removed")
        return {name: environment.table(name) for name in names}
    finally:
        environment.close()
