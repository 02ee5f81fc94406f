"""Finds the revisions in which a queue has converted its jobs of 0.15.0 and earlier.

Below the prefix `NAME/` or `__failed/`, a conversion looks like a deletion, because the keys that
it writes lie under `NAME#/`. Undoing it would make its jobs run twice.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.inputs import requests
from pykvd.client.services import calls
from pykvd.client.services.recipe_keys import old_job_of
from pykvd.common.etcd.queue_keys import FOLDER

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration


def among(engine: Engine, deleted: dict[int, bytes], timeout: Duration | None) -> Plan[set[int]]:
    """Given revisions, each with an old job's key that it deleted, return the conversions."""
    found = set()
    for revision, key in deleted.items():
        if job := old_job_of(key):
            folder = b"failed/" if job.has_failed else b"job/" + job.id
            request = requests.range_request(
                job.queue + FOLDER + folder, prefix=True, revision=revision, keys_only=True, limit=1
            )
            request.min_mod_revision = revision if job.has_failed else 0
            with suppress(errors.PermissionDenied):
                if (yield from calls.range_(engine, request, timeout)).kvs:
                    found.add(revision)
    return found
