"""The read timeout ends a transfer that hangs, and no transfer that makes progress."""

import os
from datetime import timedelta

import pytest

from pykvd.store.archive import ArchiveError, StoreError, object_store
from pykvd.store.archive.objects import open_store
from tests.unit.store.archive.bucket import PIECES, serving

pytestmark = pytest.mark.slow

URLS = {"AWS": "s3://bucket/c", "GOOGLE": "gs://bucket/c", "AZURE": "az://bucket/c"}
#: A slow transfer takes longer than the read timeout, and each of its pieces much less.
READ_TIMEOUT = "1s"
SLOW_SECONDS = 1.5


@pytest.fixture
def bucket(monkeypatch):
    with serving(monkeypatch) as server:
        yield server


@pytest.mark.in_ci("AWS-*", "*-50000")
@pytest.mark.parametrize("size", [50_000, 500_000, 2_000_000])
@pytest.mark.parametrize("provider", URLS)
def test_a_slow_upload_outlasts_the_read_timeout(bucket, monkeypatch, provider, size):
    monkeypatch.setenv(f"{provider}_READ_TIMEOUT", READ_TIMEOUT)
    bucket.pause_seconds = SLOW_SECONDS / PIECES
    data = os.urandom(size)
    assert open_store(URLS[provider]).write("1", [data]) == size
    assert bucket.objects == {"c/1": data}


@pytest.mark.in_ci("AWS")
@pytest.mark.parametrize("provider", URLS)
def test_a_slow_download_outlasts_the_read_timeout(bucket, monkeypatch, provider):
    monkeypatch.setenv(f"{provider}_READ_TIMEOUT", READ_TIMEOUT)
    bucket.pause_seconds = SLOW_SECONDS / PIECES
    data = bucket.objects["c/1"] = os.urandom(5000)
    assert b"".join(open_store(URLS[provider]).read("1")) == data
    assert bucket.ranges == [0]


@pytest.mark.parametrize("spelling", ["100ms", "0.1s", "0 min 100 millis", "0sec 100msec"])
def test_a_hung_upload_fails_after_its_size_based_allowance_plus_the_read_timeout(
    bucket, monkeypatch, spelling
):
    """The limit of the whole request is far away, but a small object's share of it is not."""
    monkeypatch.setattr(object_store, "UPLOAD_TIMEOUT", timedelta(seconds=20))
    monkeypatch.setenv("AWS_READ_TIMEOUT", spelling)
    bucket.pause_seconds = None
    with pytest.raises(StoreError, match=r"Error performing PUT \S+ in (\d+\.\d+ms|\d\.\d+s)"):
        open_store(URLS["AWS"]).write("1", [b"x"])


def test_a_longer_aws_timeout_lets_a_slower_upload_succeed(bucket, monkeypatch):
    monkeypatch.setattr(object_store, "UPLOAD_TIMEOUT", timedelta(seconds=1))
    monkeypatch.setenv("AWS_READ_TIMEOUT", "100ms")
    monkeypatch.setenv("AWS_TIMEOUT", "2 hours")
    bucket.pause_seconds = 0.5 / PIECES
    assert open_store(URLS["AWS"]).write("1", [bytes(1000)]) == 1000


@pytest.mark.usefixtures("bucket")
def test_a_read_timeout_without_a_unit_is_refused(monkeypatch):
    monkeypatch.setenv("AWS_READ_TIMEOUT", "5")
    with pytest.raises(ArchiveError, match='failed to parse "5" as Duration'):
        open_store(URLS["AWS"])
