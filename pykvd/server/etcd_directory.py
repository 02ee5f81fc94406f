"""The error of a member that is started on a data directory of etcd."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pykvd.config import Config


def conversion_advice(config: Config) -> str:
    """Describe an etcd data directory and the command to convert it; empty for any other."""
    data_dir = Path(config.data_dir)
    database = data_dir / "member" / "snap" / "db"
    if not database.is_file() or (data_dir / "member" / "db").exists():
        return ""
    new = f"{str(data_dir).rstrip('/')}-pykvd"
    flags = {"from-data-dir": str(data_dir), "from-wal-dir": config.wal_dir, "data-dir": new}
    if config.initial_cluster_is_chosen:
        own = ",".join(url.text for url in config.initial_advertise_peer_urls)
        flags |= {
            "name": config.name,
            "initial-cluster": config.initial_cluster,
            "initial-cluster-token": config.initial_cluster_token,
            "initial-advertise-peer-urls": own,
        }
    words = [f"--{name}={value}" for name, value in flags.items() if value]
    command = shlex.join(["pykvctl", "snapshot", "restore", *words])
    return (
        f"{data_dir} is a data directory of etcd{_content(database)}, which stays as it is; "
        f"convert it with `{command}` and start with --data-dir={new}"
    )


def _content(database: Path) -> str:
    from pykvd.store.etcdfiles.bolt.pages import BoltError  # noqa: PLC0415  # for this message only
    from pykvd.store.etcdfiles.database import EtcdDatabase  # noqa: PLC0415

    try:
        found = EtcdDatabase(database)
    except (BoltError, OSError):
        return ""
    try:
        version = found.storage_version
        return f"{f' {version}' if version else ''} at revision {found.newest() >> 32}"
    except BoltError:
        return ""
    finally:
        found.close()
