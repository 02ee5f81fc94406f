"""The error of a member that is started with the --data-dir or the --wal-dir of etcd."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.common.files import layout
from pykvd.store.datadir.directory import Directory
from pykvd.store.wal import Wal

if TYPE_CHECKING:
    from pykvd.config import Config


def conversion_advice(config: Config) -> str:
    """Return how to convert etcd's --data-dir or --wal-dir; empty if neither is etcd's."""
    return _data_dir_advice(config) or _wal_dir_advice(config)


def _data_dir_advice(config: Config) -> str:
    data_dir = Path(config.data_dir)
    database = data_dir / "member" / "snap" / "db"
    if not database.is_file() or (data_dir / layout.MEMBER / layout.STORE).exists():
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
    without_log = " and without --wal-dir" if config.wal_dir else ""
    return (
        f"{data_dir} is a data directory of etcd{_content(database)}, which stays as it is; "
        f"convert it with `{command}` and start with --data-dir={new}{without_log}"
    )


def _wal_dir_advice(config: Config) -> str:
    """Return advice if --wal-dir is not where the conversion of etcd's data has put the log.

    Without this check the member would look damaged.
    """
    if not config.wal_dir:
        return ""
    from pykvd.store.etcdfiles.log import holds_log  # noqa: PLC0415  # few members have a --wal-dir

    named = Path(config.wal_dir)
    inside = Directory.of(Path(config.data_dir)).wal
    use_inside = (
        f"start without --wal-dir, or move the files in {inside} to an empty directory and name "
        "that with --wal-dir"
    )
    if holds_log(named):
        way_out = use_inside if Wal.exists(inside) else "name a directory of this member's own"
        return f"--wal-dir={named} holds the log of etcd, which stays as it is; {way_out}"
    if Wal.exists(inside) and not Wal.exists(named):
        return (
            f"--wal-dir={named} holds no log, but {inside} does. If this member has run with that "
            f"--wal-dir, check that its disk is mounted; otherwise {use_inside}"
        )
    return ""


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
