"""A store is copied only if its records are what was written, whatever was compacted."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.store.mvcc.backend.export import ExportEndedError
from pykvd.store.mvcc.errors import StoreDamagedError
from tests.harness.models import model_settings
from tests.unit.store.mvcc.disk import Disk

VALUE = b"the right value"
STEPS = st.sampled_from(["put", "put", "compact", "commit", "begin", "reopen", "defragment", "old"])


@contextmanager
def opened() -> Iterator[Disk]:
    disk = Disk(recent_bytes=0)
    try:
        yield disk
    finally:
        disk.remove()


def take(disk: Disk, step: str) -> None:
    store, backend = disk.store, disk.backend
    if step == "put":
        store.begin()
        store.put(b"%d" % (store.revision % 2), VALUE, 0)
        store.end()
    elif step == "compact" and store.compact_revision < store.revision:
        store.compact(store.revision)
        list(store.sweep(100))
    elif step == "begin" and backend.idle:
        backend.commit()
    elif step == "commit":
        disk.commit()
    elif step == "defragment":
        disk.run(backend.defragment())
    elif step in ("reopen", "old"):
        if step == "old" and store.compact_revision < store.revision:
            store.compact(store.revision)
        disk.commit()
        if step == "old":
            # A release without checksums has compacted: it removes the records that are not needed.
            needed = store.index.live
            ids = [each for each, _ in backend.scan(0, 1 << 95)]
            with backend.environment._env.begin(
                backend.environment._tables["kv"], write=True
            ) as txn:
                for each in ids[:1] if len(ids) > len(needed) else []:
                    txn.delete(each.to_bytes(12))
        disk.close()
        disk.open()


def copy(disk: Disk) -> None:
    async def export() -> None:
        async with disk.backend.export() as whole:
            whole.open().read()

    disk.commit()
    disk.run(export())


def change_on_disk(disk: Disk) -> None:
    with (disk.backend.environment.path / "data.mdb").open("r+b") as file:
        changed = file.read().replace(VALUE, b"the wrong value")
        file.seek(0)
        file.write(changed)


@model_settings(max_examples=60)
@given(st.lists(STEPS, max_size=25))
@example(["put", "put", "put", "old"])
def test_a_value_corrupted_on_disk_makes_a_healthy_store_fail_snapshot_export_and_reopening(
    steps: list[str],
) -> None:
    with opened() as disk:
        for step in (*steps, "put"):
            take(disk, step)
        copy(disk)
        change_on_disk(disk)
        with pytest.raises(ExportEndedError, match="is corrupt"):
            copy(disk)
        take(disk, "put")
        with pytest.raises(StoreDamagedError):
            take(disk, "reopen")


TABLES = st.sampled_from(["lease", "auth", "user", "role"])
CHANGES = st.tuples(TABLES, st.sampled_from([b"a", b"b"]), st.sampled_from([b"", b"x", b"y", None]))


@model_settings(max_examples=40)
@given(st.lists(st.tuples(CHANGES, st.sampled_from(["", "commit", "defragment", "old"]))), TABLES)
def test_a_lease_user_or_role_corrupted_on_disk_fails_snapshot_export_and_reopening(
    steps, corrupt
) -> None:
    with opened() as disk:
        for index, ((table, key, value), step) in enumerate(steps):
            applied = b"%d" % index
            if step == "old":
                # A release without checksums writes the tables together with the applied index.
                disk.commit()
                file = disk.backend.environment
                with file._env.begin(write=True) as txn:
                    txn.put(key, value or b"old", db=file._tables[table])
                    txn.put(b"applied", applied, db=file._tables["meta"])
            else:
                disk.backend.set(table, key, value)
                disk.backend.set("meta", b"applied", applied)
                take(disk, step)
        copy(disk)
        disk.backend.set(corrupt, b"c", VALUE)
        copy(disk)
        change_on_disk(disk)
        with pytest.raises(ExportEndedError, match="leases, users or roles differ"):
            copy(disk)
        disk.backend.set("meta", b"applied", b"later")
        with pytest.raises(StoreDamagedError, match="leases, users or roles differ"):
            take(disk, "reopen")
