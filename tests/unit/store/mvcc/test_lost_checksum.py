"""A store of today's format that lacks the sum of its records is damaged, not old."""

import pytest

import pykvd
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.integrity.store_checksum import STORE_CHECKSUM_KEY
from pykvd.store.mvcc.tables import META_TABLE


def test_a_commit_to_a_store_without_its_checksum_raises_corruption(tmp_path):
    with pykvd.serve(data_dir=tmp_path, port=None) as server:
        server.client().put("k", "v")
    environment = Environment.open_latest(tmp_path / "member" / "db", sync=False)
    try:
        with environment._env.begin(write=True) as txn:
            assert txn.delete(STORE_CHECKSUM_KEY, db=environment.contents.tables[META_TABLE])
        with pytest.raises(CorruptStoreError):
            environment.write([], [], {(META_TABLE, b"any"): b""})
    finally:
        environment.close()
