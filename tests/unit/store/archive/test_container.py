"""Objects are read back whole, or not at all."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.store.archive import ArchiveError
from pykvd.store.archive.container import BLOCK_BYTES, pack, read_keys, unpack
from tests.harness.models import model_settings

KEY = bytes(range(32))
DATA = b"some data " * 300_000


def packed(data: bytes = DATA, key: bytes | None = None) -> bytes:
    return b"".join(pack([data], "name", key))


def pieces(data: bytes, size: int = 100_000) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@pytest.mark.parametrize("size", [0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 1])
def test_packed_data_is_unpacked_unchanged_with_or_without_encryption(
    size: int, key: bytes | None
) -> None:
    data, keys = DATA[:size], [key] if key else []
    written = b"".join(pack(pieces(data, 999_999), "name", key))
    assert b"".join(unpack(pieces(written), "name", keys)) == data
    plain = b"".join(pack([data], "name", key, compress=False))
    assert len(plain) > size
    assert b"".join(unpack([plain], "name", keys)) == data
    assert len(written) < 1000 + size // 10
    if key and size > 1:
        assert b"some data" not in written


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@model_settings(max_examples=25)
@given(st.data())
def test_an_altered_archive_object_never_unpacks_to_wrong_data(
    key: bytes | None, data: st.DataObject
) -> None:
    original = b"some data" * 30
    whole, keys = packed(original, key), [key] if key else []
    position = data.draw(st.integers(0, len(whole) - 1))
    altered = bytearray(whole)
    altered[position] ^= data.draw(st.integers(1, 255))
    for each in (whole[:position], whole + b"x"):
        with pytest.raises(ArchiveError):
            b"".join(unpack([each], "name", keys))
    # A few bits of compressed data mean nothing.
    with suppress(ArchiveError):
        assert b"".join(unpack([bytes(altered)], "name", keys)) == original


def test_unpack_errors_name_a_missing_key_wrong_key_or_unknown_format() -> None:
    with pytest.raises(ArchiveError, match="is encrypted: a key file is needed"):
        list(unpack([packed(key=KEY)], "name"))
    with pytest.raises(ArchiveError, match="the key is another one"):
        list(unpack([packed(key=KEY)], "name", [bytes(32)]))
    with pytest.raises(ArchiveError, match="not encrypted, although a key is given"):
        list(unpack([packed()], "name", [KEY]))
    with pytest.raises(ArchiveError, match="was renamed"):
        list(unpack([packed()], "other"))
    with pytest.raises(ArchiveError, match="use a newer one"):
        list(unpack([packed().replace(b"archive 2", b"archive 3", 1)], "name"))
    with pytest.raises(ArchiveError, match="not an object of an archive"):
        list(unpack([b"something else entirely"], "name"))


@pytest.mark.parametrize(
    "text", [KEY, KEY.hex().encode() + b"\n", b"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n"]
)
def test_a_key_file_holds_bytes_hex_or_base64(text: bytes, tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(text)
    assert read_keys(tmp_path / "key") == (KEY,)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_key_file_may_have_a_bom_and_comments(encoding: str, tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.write_text(f"# Schlüssel\r\n\r\n{KEY.hex()}  # since May\r\nnone\r\n", encoding)
    assert read_keys(path) == (KEY, b"")
    path.write_text(f"# new\n{KEY.hex()[2:]}\n", encoding)
    with pytest.raises(ArchiveError, match="key, line 2: not a key of 32 bytes"):
        read_keys(path)
    path.write_text("# to do\n", encoding)
    with pytest.raises(ArchiveError, match="holds no key"):
        read_keys(path)


def test_objects_encrypted_with_older_keys_in_the_key_file_are_still_decrypted(
    tmp_path: Path,
) -> None:
    new, old = KEY.hex().encode(), b"a" * 32
    (tmp_path / "key").write_bytes(new + b"\n" + old.hex().encode() + b"\nnone\n")
    keys = read_keys(tmp_path / "key")
    assert keys == (KEY, old, b"")
    for key in (KEY, old, None):
        assert b"".join(unpack([packed(key=key)], "name", keys)) == DATA
    with pytest.raises(ArchiveError, match="the key is another one"):
        list(unpack([packed(key=b"b" * 32)], "name", keys))
    with pytest.raises(ArchiveError, match="a key file is needed"):
        list(unpack([packed(key=KEY)], "name", [b""]))


def test_a_bad_key_file_is_refused_without_its_content(tmp_path: Path) -> None:
    (tmp_path / "key").write_text(f"{KEY.hex()}\nsecret\n")
    with pytest.raises(ArchiveError, match="make one with `openssl rand -hex 32`") as caught:
        read_keys(tmp_path / "key")
    assert "secret" not in str(caught.value)
    with pytest.raises(ArchiveError, match="no such file"):
        read_keys(tmp_path / "none")
