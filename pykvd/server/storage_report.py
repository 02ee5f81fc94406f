"""Logs what a member has found in its data directory."""

from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.store.membership import Member
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.tables import MEMBER_TABLE, REMOVED_TABLE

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
    if storage.altered:
        _report_altered(storage, config)
    alone = storage.conf_state.members() == (storage.identity.member_id,)
    others = sorted(set(config.initial_members or ()) - {config.name})
    if alone and others and not storage.backend.table(REMOVED_TABLE):
        _log.error(
            "this member is a cluster of its own, though --initial-cluster names others: to have "
            "one cluster, restore the same snapshot for each member with that --initial-cluster",
            others=others,
            cluster_id=f"{storage.identity.cluster_id:x}",
        )


def _report_altered(storage: "Storage", config: "Config") -> None:
    """Log that the store has changed on disk; the member continues, as most of it is intact."""
    from pykvd.server.advice import advise  # noqa: PLC0415 - sound members start without

    file = storage.backend.environment.path / "data.mdb"
    error = StoreDamagedError(file, -1, storage.altered)
    members = [Member.decode(value) for _, value in storage.backend.table(MEMBER_TABLE)]
    advise(config, error, members)
    _log.error(
        "some stored records are not what was written: keep running with them, or stop this "
        "member and follow the way out",
        error=str(error),
    )
