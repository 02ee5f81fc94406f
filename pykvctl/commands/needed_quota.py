"""Says which quota a store needs: the same data can take more room in pykvd than in etcd."""

import math
from pathlib import Path

from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvd.common.etcd.quota import DEFAULT_BYTES, SHORT
from pykvd.common.gotext.numbers import human_bytes

_STEP = 10_000_000


def quota_flag(size: float) -> str:
    """Return a --quota-backend-bytes flag that leaves headroom above a store of `size` bytes."""
    return f"--quota-backend-bytes={math.ceil(size / SHORT / _STEP) * _STEP}"


def tell_quota(session: Session, file: Path, *, is_converted: bool = True) -> None:
    """Warn if a store file needs more than the default quota.

    A store that was converted from another format may have outgrown a lower quota, so its need is
    logged in any case.
    """
    size = file.stat().st_size
    text = f"the store takes {human_bytes(size)}: every member needs {quota_flag(size)} or more"
    if size >= SHORT * DEFAULT_BYTES:
        session.log("warn", f"{text}, which is above the default")
    elif is_converted:
        text += "; the default is enough"
        session.log("info", text)
        hint(session.streams, text)


def tell_quota_of_member(session: Session, data_dir: Path, *, is_converted: bool = True) -> None:
    """Report the quota that the store in a newly restored data directory needs."""
    for file in data_dir.glob("member/db/*/data.mdb"):
        tell_quota(session, file, is_converted=is_converted)
