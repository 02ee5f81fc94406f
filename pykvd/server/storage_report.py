"""Logs what a member has found in its data directory."""

from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.store.mvcc.tables import REMOVED_TABLE

if TYPE_CHECKING:
    from pykvd.config import Config
    from pykvd.store.datadir.storage import Storage

_log = get_logger("server")


def report_opened(storage: "Storage", config: "Config") -> None:
    """Log the state of the opened storage."""
    path = config.data_dir
    if storage.replay.torn:
        _log.warn("cut the torn tail of the write-ahead log", found=storage.replay.torn)
    if not storage.fresh:
        _log.info("server has already been initialized", data_dir=path, dir_type="member")
    _log.info(
        "opened data directory",
        path=path,
        fresh=storage.fresh,
        member_id=f"{storage.identity.member_id:x}",
        cluster_id=f"{storage.identity.cluster_id:x}",
        revision=storage.store.revision,
    )
    alone = storage.conf_state.members() == (storage.identity.member_id,)
    others = sorted(set(config.initial_members or ()) - {config.name})
    if alone and others and not storage.backend.table(REMOVED_TABLE):
        _log.error(
            "this member is a cluster of its own, though --initial-cluster names others. If most "
            "of them have their data, stop this member and replace it there: `pykvctl member "
            "remove`, `pykvctl member add`, and start it without data. Only if their data are "
            "lost, add them here, or restore one snapshot for all with that --initial-cluster",
            others=others,
            cluster_id=f"{storage.identity.cluster_id:x}",
        )
