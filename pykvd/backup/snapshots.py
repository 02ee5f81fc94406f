"""Restore a snapshot file."""

import os
import re
from functools import partial
from pathlib import Path

from pykvd.client.inputs.arguments import integer
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.files.directories import path_meant
from pykvd.common.formats import UNPACKED_BYTES
from pykvd.common.hints import TOO_SHORT
from pykvd.offline.restore import RestoreError, Target, restore
from pykvd.offline.source import plain_snapshot

#: Hints to add to restore errors that keep etcd's texts, which say little or name command-line
#: flags.
_HINTS = {
    "^seek .*: invalid argument$": TOO_SHORT,
    "--skip-hash-check": "for a copied data file, give skip_hash_check=True",
    "not empty or could not be read": "name a new data_dir, or give the Target replaces=True",
}


def restore_snapshot(
    path: str | os.PathLike[str],
    target: Target,
    *,
    bump_revision: int | None = None,
    skip_hash_check: bool = False,
    max_unpacked_bytes: int = UNPACKED_BYTES,
) -> None:
    """Make the data directory of one member of a new cluster, as `pykvctl snapshot restore` does.

    Gives a RuntimeWarning if `target.replaces` found no store to replace, if the replaced store's
    revisions will repeat, or if root owns the new files. Raises RestoreError or OSError, and then
    leaves the old data in place.

    Args:
        path: a snapshot of pykvd or etcd, which may be compressed.
        target: the member to make.
        bump_revision: skip at least this many revisions, and discard the history; 0 does neither.
            By default the history stays, and the revisions that the old cluster may have used are
            skipped. A snapshot of etcd skips them only if `target` replaces.
        skip_hash_check: accept a copied data file, which has no checksum.
        max_unpacked_bytes: the most bytes to take from a compressed file.

    """
    name = path_meant(path)
    bump = None if bump_revision is None else integer("bump_revision", bump_revision)
    with plain_snapshot(Path(name), name, max_unpacked_bytes, near=target.data_dir) as file:
        try:
            restore(
                file,
                target,
                skip_hash_check=skip_hash_check,
                bump_revision=bump,
                mark_compacted=bool(bump),
                warn=partial(warn_caller, may_raise=False),
                how_to_bump="bump_revision={}",
            )
        except RestoreError as error:
            if hint := next((v for k, v in _HINTS.items() if re.search(k, str(error))), ""):
                error.add_note(f"hint: {hint}")
            raise
