"""An object counts as removed only if it is gone, whichever deletions its bucket knows."""

import pytest

from pykvd.store.archive import StoreError
from pykvd.store.archive.objects import open_store
from tests.unit.store.archive.bucket import serving

S3, GOOGLE, AZURE = (f"{scheme}://bucket/c" for scheme in ("s3", "gs", "az"))
PATHS = ["1", "2", "3"]
NO_BATCHES = [
    (400, "NotImplemented"),
    (403, "AccessDenied"),
    (404, "NoSuchKey"),
    (405, "MethodNotAllowed"),
    (501, "NotImplemented"),
    (200, "NoResultOfDeletions"),
]


@pytest.fixture
def bucket(monkeypatch):
    with serving(monkeypatch) as server:
        server.objects = {f"c/{path}": b"x" for path in PATHS}
        yield server


@pytest.mark.parametrize(("paths", "requests"), [(PATHS, ["batch"]), (["1"], ["batch"]), ([], [])])
def test_deleting_objects_takes_at_most_one_request_if_the_bucket_supports_batches(
    bucket, paths, requests
):
    assert not open_store(S3).delete(paths)
    assert len(bucket.objects) == len(PATHS) - len(paths)
    assert bucket.deletion_requests == requests


@pytest.mark.parametrize("error", NO_BATCHES, ids=str)
@pytest.mark.parametrize("paths", [PATHS, PATHS[:1]], ids=["several", "one"])
def test_deleting_falls_back_to_single_requests_if_the_bucket_rejects_batches(bucket, error, paths):
    bucket.batch_error = error
    assert not open_store(S3).delete(paths)
    assert len(bucket.objects) == len(PATHS) - len(paths)
    assert bucket.deletion_requests == ["batch"] + ["single"] * len(paths)


@pytest.mark.parametrize("url", [S3, GOOGLE])
def test_single_deletions_pass_over_missing_objects_and_return_locked_ones(bucket, url):
    bucket.batch_error = (405, "MethodNotAllowed")
    bucket.locked = {"c/2"}
    assert open_store(url).delete(["0", *PATHS]) == ["2"]
    assert list(bucket.objects) == ["c/2"]


@pytest.mark.parametrize("url", [S3, GOOGLE, AZURE])
@pytest.mark.parametrize("error", [(404, "NoSuchKey"), (405, "MethodNotAllowed")], ids=str)
def test_deleting_fails_if_the_bucket_refuses_batch_and_single_deletions(bucket, url, error):
    bucket.batch_error = bucket.delete_error = error
    with pytest.raises(StoreError, match=f"delete in {url}: .*{error[0]}"):
        open_store(url).delete(PATHS)


def test_a_key_that_a_batch_reports_as_missing_counts_as_removed(bucket):
    bucket.key_errors = {"c/0": "NoSuchKey"}
    assert not open_store(S3).delete(["0", *PATHS])
    assert not bucket.objects


@pytest.mark.parametrize("code", ["NoSuchKey", "OperationAborted"])
def test_a_key_that_a_batch_leaves_in_place_is_an_error(bucket, code):
    bucket.key_errors = {"c/2": code}
    with pytest.raises(StoreError, match=code):
        open_store(S3).delete(PATHS)
    assert list(bucket.objects) == ["c/2"]


def test_a_blob_that_azure_reports_as_missing_counts_as_removed_only_if_it_is_gone(bucket):
    bucket.refusal = "404 The specified blob does not exist."
    assert not open_store(AZURE).delete(["8", "9"])
    with pytest.raises(StoreError, match="does not exist"):
        open_store(AZURE).delete(PATHS)
