"""Directories that others share, and an S3 server that stalls, refuses and has foreign keys."""

import os
import ssl
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

import pykvd.backup
from pykvd.store.archive import ArchiveError, MissingError, StoreError, object_store
from pykvd.store.archive.objects import open_store
from pykvd.store.archive.stores import UNREADABLE, DirectoryStore
from tests.harness.certificates import CertificateAuthority
from tests.unit.store.archive.bucket import Bucket, serving

HISTORY = "2-0000000000000001-0000000a"
OBJECT = f"{HISTORY}/01"
URL = "s3://bucket/c"


@pytest.mark.parametrize(
    ("root", "directory", "file"),
    [(0o755, 0o700, 0o600), (0o2770, 0o2770, 0o640), (0o777, 0o777, 0o644)],
    ids=["private", "a group", "everyone"],
)
def test_archive_files_get_permissions_from_the_archive_directory(
    tmp_path: Path, root: int, directory: int, file: int
) -> None:
    tmp_path.chmod(root)
    DirectoryStore(tmp_path).write(OBJECT, [b"x"])
    modes = [stat.S_IMODE((tmp_path / each).stat().st_mode) for each in (HISTORY, OBJECT)]
    assert modes == [directory, file]


def test_an_unreadable_timeline_directory_is_reported_as_permission_denied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tests may run as root, who can read everything."""
    store, other, scandir = DirectoryStore(tmp_path), "1-0000000000000001-0000000b", os.scandir
    store.write(OBJECT, [b"x"])

    def refusing(path: Path) -> object:
        if Path(path).name in ("lost+found", other):
            raise PermissionError(13, "Permission denied")
        return scandir(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refusing)
        (tmp_path / "lost+found").mkdir()
        assert list(store.list()) == [(OBJECT, 1)]
        (tmp_path / other).mkdir()
        assert dict(store.list()) == {OBJECT: 1, f"{other}/": UNREADABLE}
        with pytest.raises(ArchiveError, match=f"{other}: permission denied"):
            pykvd.backup.list(str(tmp_path))


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    with serving(monkeypatch) as server:
        yield server


@pytest.mark.parametrize("stalls", [False, True], ids=["dropped", "stalled"])
def test_a_download_is_resumed_as_long_as_it_makes_progress(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, stalls: bool
) -> None:
    monkeypatch.setattr(object_store, "RESUME_PAUSES_S", (0.0,) * 5)
    monkeypatch.setattr(object_store, "RECEIVED_BYTES", 1)
    monkeypatch.setenv("AWS_READ_TIMEOUT", "2s")
    data = bucket.objects[f"c/{OBJECT}"] = os.urandom(20_000)
    bucket.sends, bucket.stalls = 10_000 if stalls else 2000, stalls
    assert b"".join(open_store(URL).read(OBJECT)) == data
    assert bucket.ranges == sorted(bucket.ranges)
    assert bucket.ranges[-1] >= 10_000
    bucket.sends, bucket.stalls = 0, False
    with pytest.raises(StoreError, match=f"read {OBJECT} of {URL}"):
        b"".join(open_store(URL).read(OBJECT))
    with pytest.raises(MissingError):
        b"".join(open_store(URL).read("gone"))


@pytest.mark.parametrize("foreign", ["c//x", "c/logs//x", "c/0//x", f"c/{HISTORY}//x"])
def test_an_unrelated_object_in_the_bucket_is_left_out_of_the_listing(
    bucket: Bucket, foreign: str
) -> None:
    bucket.objects = {foreign: b"x", f"c/{OBJECT}": b"x"}
    assert list(open_store(URL).list()) == [(OBJECT, 1)]
    assert list(open_store(URL).list(HISTORY, "02")) == []


def test_deleting_from_a_bucket_with_object_lock_returns_the_locked_paths(bucket: Bucket) -> None:
    bucket.checksums = "required"
    store, paths = open_store(URL), [f"{HISTORY}/{number}" for number in range(3)]
    for path in paths:
        store.write(path, [b"x"])
    bucket.locked = {f"c/{paths[1]}"}
    assert store.delete(paths) == [paths[1]]
    assert bucket.objects.keys() == bucket.locked


@pytest.mark.parametrize(
    "refusal",
    [
        "409 This operation is not permitted as the blob is immutable due to a policy.",
        "403 This request is not authorized to perform this operation using this permission.",
        "412 There is currently a lease on the blob and no lease ID was specified in the request.",
    ],
)
def test_deletions_that_azure_refuses_count_as_locked(bucket, refusal):
    bucket.refusal, store = refusal, open_store("az://box/a")
    assert store.delete(["1", "2"]) == ["1", "2"]
    bucket.refusal = "500 Internal Error"
    with pytest.raises(StoreError, match="Internal Error"):
        store.delete(["1", "2"])


def test_a_bucket_that_rejects_checksums_is_written_without_them_on_retry(bucket: Bucket) -> None:
    bucket.checksums = "unknown"
    store = open_store(URL)
    with pytest.raises(StoreError, match="NotImplemented"):
        store.write(OBJECT, [b"x"])
    assert store.write(OBJECT, [b"x"]) == 1


@pytest.mark.parametrize("code", ["SignatureDoesNotMatch", "ExpiredToken"])
def test_a_bucket_error_includes_the_servers_reason_but_no_secret_token(
    bucket: Bucket, code: str
) -> None:
    bucket.refusal = code
    with pytest.raises(StoreError, match=f"{code}: why$") as caught:
        list(open_store(URL).list())
    assert "secret" not in str(caught.value)


def test_a_private_ca_is_trusted_through_aws_ca_bundle(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = CertificateAuthority(tmp_path)
    pair, context = authority.issue("store"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    accept = bucket.get_request

    def with_tls() -> tuple[object, object]:
        connection, address = accept()
        return context.wrap_socket(connection, server_side=True), address

    bucket.get_request = with_tls
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{bucket.server_port}")
    with pytest.raises(StoreError, match=r"unknown CA.*AWS_CA_BUNDLE"):
        list(open_store(URL).list())
    monkeypatch.setenv("AWS_CA_BUNDLE", str(authority.file))
    assert list(open_store(URL).list()) == []
    monkeypatch.setenv("AWS_CA_BUNDLE", str(pair.key))
    with pytest.raises(ArchiveError, match="has no certificate"):
        open_store(URL)


@pytest.mark.parametrize("below", ["", "pykvd"])
def test_an_archive_directory_on_an_unmounted_share_refuses_writes_and_listings(
    tmp_path, monkeypatch, below
):
    share, fstab, mounts = tmp_path / "the share", tmp_path / "fstab", tmp_path / "mounts"
    share.mkdir()
    line = f"server:/backups {tmp_path}/the\\040share/ nfs nofail 0 0\n"
    fstab.write_text(f"#old {tmp_path} nfs\n\n/dev/a / ext4\n/dev/b none swap\n{line}")
    mounts.write_text("proc /proc proc rw 0 0\n")
    monkeypatch.setattr("pykvd.store.archive.stores.FSTAB", fstab)
    monkeypatch.setattr("pykvd.store.archive.stores.MOUNTS", mounts)
    store = DirectoryStore(share / below)
    for call in (lambda: store.write("a/b", [b"x"]), lambda: list(store.list())):
        with pytest.raises(StoreError, match="the share is not mounted"):
            call()
    assert not list(share.iterdir())
    assert DirectoryStore(tmp_path / "the share 2").write("a/b", [b"x"]) == 1
    mounts.write_text(line)
    assert store.write("a/b", [b"x"]) == 1


@pytest.mark.parametrize(
    ("name", "value", "said"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:{}", "AWS_ENDPOINT_URL must begin with http://"),
        ("AWS_ENDPOINT_URL", '"http://127.0.0.1:{}"', "AWS_ENDPOINT_URL must begin with http://"),
        (
            "AWS_ENDPOINT_URL",
            "http://127.0.0.1:{}\r",
            "AWS_ENDPOINT_URL contains a space or a line",
        ),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{}999", "InvalidPort; check the AWS_ variables"),
        ("AWS_ACCESS_KEY_ID", "secret\n", "AWS_ACCESS_KEY_ID contains"),
        ("AWS_SESSION_TOKEN", "secret\n", "AWS_SESSION_TOKEN contains"),
    ],
)
def test_a_variable_that_panics_the_storage_library_gives_an_error_without_secrets(
    bucket, monkeypatch, capfd, name, value, said
):
    monkeypatch.setenv(name, value.format(bucket.server_port))
    for call in (
        lambda store: list(store.list()),
        lambda store: list(store.read(OBJECT)),
        lambda store: store.write(OBJECT, [b"x"]),
        lambda store: store.delete([OBJECT]),
    ):
        with pytest.raises(StoreError, match=said) as caught:
            call(store := open_store(URL))
        assert "secret" not in str(caught.value) + capfd.readouterr().err
        if said.startswith(name):  # a mistake that is known causes no second panic
            with pytest.raises(StoreError, match=said):
                call(store)
            assert not capfd.readouterr().err
