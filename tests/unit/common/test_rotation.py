"""Log files that rotate themselves."""

import gzip
from pathlib import Path

import pytest

from pykvd.common.logs.rotation import DEFAULT_SIZE, RotationConfig
from tests.unit.common.log_lines import LINE, write


def test_log_rotation_json_is_parsed_with_case_insensitive_keys_as_in_etcd() -> None:
    text = '{"maxsize": 7, "maxAge": 1, "MaxBackups": 2, "localtime": true, "compress": true}'
    assert RotationConfig.parse(text) == RotationConfig(7, 1, 2, True, True)
    assert RotationConfig.parse('{"maxsize": 0}').max_size == DEFAULT_SIZE


@pytest.mark.parametrize("text", ["5", "{", '{"maxsize": "a"}'])
def test_invalid_rotation_settings_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        RotationConfig.parse(text)


def test_a_full_log_file_is_rotated_without_losing_lines(tmp_path: Path) -> None:
    path = tmp_path / "log.json"
    files = write(path, RotationConfig(max_size=1), 3)
    assert len(files) == 3
    assert all(each.name.startswith("log-20") and each.suffix == ".json" for each in files[:-1])
    assert sum(each.read_text().count(LINE) for each in files) == 33


def test_old_files_are_compressed_and_limited_to_max_backups(tmp_path: Path) -> None:
    path = tmp_path / "log"
    files = write(path, RotationConfig(max_size=1, max_backups=2, compress=True), 5)
    # The last tidying may have begun before the last rotation: it is not waited for by lines.
    assert 2 <= len(files[:-1]) <= 5
    packed = [each for each in files[:-1] if each.suffix == ".gz"]
    assert packed
    assert all(LINE in gzip.decompress(each.read_bytes()).decode() for each in packed)


@pytest.mark.parametrize("stem", ["etcd", "e[t]cd", "*"])
def test_log_cleanup_does_not_delete_unrelated_files_with_similar_names(
    tmp_path: Path, stem: str
) -> None:
    stamp = "2020-01-02T03-04-05.678"
    middles = "audit", f"audit-{stamp}", f"{stamp}-kept", "2020-13-02T03-04-05.678"
    foreign = [f"{stem}-{middle}.log{packed}" for middle in middles for packed in ("", ".gz")]
    foreign += [f"other-{stamp}.log", f"{stem}-{stamp}.log.bak"]
    ours = [f"{stem}-{stamp}.log", f"{stem}-2021{stamp[4:]}.log.gz"]
    for name in (*foreign, *ours):
        (tmp_path / name).write_text("text")
    write(tmp_path / f"{stem}.log", RotationConfig(max_size=1, max_backups=1, compress=True), 2)
    assert [(tmp_path / name).read_text() for name in foreign] == ["text"] * len(foreign)
    assert not any((tmp_path / name).exists() for name in ours)
    assert len(list(tmp_path.iterdir())) == len(foreign) + 2
