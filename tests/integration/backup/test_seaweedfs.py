"""A real S3 server, which checks signatures and checksums: SeaweedFS, where `weed` is installed."""

import os
from collections.abc import Iterator
from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

import pykvd
import pykvd.backup
from pykvd.store.archive.object_store import PART_BYTES
from tests.harness import wait_until
from tests.integration.backup.seaweedfs import WEED, seaweedfs

pytestmark = pytest.mark.skipif(not WEED, reason="weed is not installed")
PLACE = "s3://backups/cluster"


@pytest.fixture
def bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[object]:
    """A client of a server with a bucket that has Object Lock."""
    keys = [{"accessKey": "dummy", "secretKey": "dummy"}]
    user = {"name": "dummy", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}

    def has_bucket() -> bool:
        try:
            client.create_bucket(Bucket="backups", ObjectLockEnabledForBucket=True)
        except (BotoCoreError, ClientError):
            return False
        return True

    with seaweedfs(tmp_path, user) as port:
        url = f"http://127.0.0.1:{port}"
        variables = {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy", "REGION": "us-east-1"}
        for name, value in (variables | {"ENDPOINT_URL": url, "METADATA_ENDPOINT": url}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        once = Config(retries={"total_max_attempts": 1})
        client = boto3.client("s3", endpoint_url=url, region_name="us-east-1", config=once)
        wait_until(has_bucket, "the object store", timeout=120)
        yield client


def test_archive_verify_prune_and_restore_work_on_seaweedfs_with_object_lock(
    bucket: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": retention}
    bucket.put_object_lock_configuration(Bucket="backups", ObjectLockConfiguration=lock)
    values = {f"key{number}": os.urandom(1 << 20) for number in range(PART_BYTES // (1 << 20) + 2)}
    with pykvd.serve(data_dir=tmp_path / "one") as server, server.client() as client:
        for key, value in values.items():
            client.put(key, value)

    def count(kind: str) -> int:
        found = bucket.list_objects_v2(Bucket="backups").get("Contents", ())
        return sum(f"-{kind}-" in each["Key"] for each in found)

    config = pykvd.Config(backup_to=PLACE, backup_lag=0.2, backup_every=1.0)
    with (
        pykvd.serve(config, data_dir=tmp_path / "one", port=0) as server,
        server.client() as client,
    ):
        # Four: pruning takes one long interval, such as a slow upload, for a jump of the clock.
        wait_until(lambda: count("snapshot") >= 4, "snapshots in parts", timeout=120)
        client.auth.add_role("kept")
        revision = client.put("last", "1").revision
        wait_until(lambda: count("log"), "a log")
    assert pykvd.backup.prune(PLACE, "1ms")
    found = pykvd.backup.verify(PLACE)
    assert (found.revision, found.problems) == (revision, ())
    pykvd.backup.restore(PLACE, pykvd.backup.Target(data_dir=tmp_path / "two"))
    with pykvd.serve(data_dir=tmp_path / "two") as server, server.client() as client:
        assert {key: client.get(key).value for key in values} == values
        assert client.auth.roles() == ["kept"]
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(pykvd.backup.StoreError, match="SignatureDoesNotMatch"):
        pykvd.backup.list(PLACE)
