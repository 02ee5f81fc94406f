"""Data that are set aside leave room for a new member, also where disks are mounted."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from pykvd.common.files.pinned_paths import LostError, Pins
from pykvd.config import Config
from pykvd.server.forming.bootstrap import directory_of
from pykvd.server.forming.rejoining import set_aside, stay_out, was_set_aside
from pykvd.store.datadir.directory import State, record_leaving
from pykvd.store.datadir.founding import fill
from tests.harness.files import contents, swap_for_copy
from tests.unit.store.datadir.directories import BOOTSTRAP

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize("wal", ["", "wal", "data/log"])
def test_quarantining_member_data_moves_all_files_but_keeps_the_top_directories_in_place(
    tmp_path: Path, wal: str
) -> None:
    data, log = tmp_path / "data", tmp_path / (wal or "data/member/wal")
    config = replace(Config(), data_dir=str(data), wal_dir=str(log) if wal else "")
    for number in (1, 2):
        data.mkdir(exist_ok=True)
        fill(directory_of(config), BOOTSTRAP, sync=False)
        kept = [log, data] if wal else [data]
        disks = [path.stat().st_ino for path in kept]
        (segment,) = log.glob("*.wal")
        content = segment.read_bytes()
        set_aside(directory_of(config), ValueError("it was damaged"))
        assert directory_of(config).examine().state is State.EMPTY
        assert [path.stat().st_ino for path in kept] == disks
        aside = data / f"member.set-aside-{number}"
        assert (aside / "db" / "1" / "data.mdb").is_file()
        moved = log / f"set-aside-{number}" if wal else aside / "wal"
        assert (moved / segment.name).read_bytes() == content
    assert was_set_aside(config)


async def test_a_removed_or_damaged_member_does_not_modify_a_data_directory_replaced_under_it(
    tmp_path: Path,
) -> None:
    named = directory_of(Config(data_dir=str(tmp_path)))
    fill(named, BOOTSTRAP, sync=False)
    with closing(Pins()) as pins:
        directory = named.pinned_by(pins)
        swap_for_copy(named.member)
        successor = contents(named.member)
        record_leaving(directory.member)
        with pytest.raises(LostError):
            await stay_out(directory)
        with pytest.raises(LostError):
            set_aside(directory, ValueError("it was damaged"))
    assert contents(named.member) == successor


@pytest.mark.parametrize("part", ["member", "wal"])
def test_moving_damaged_data_aside_raises_if_the_member_or_wal_directory_was_replaced(
    tmp_path: Path, part: str
) -> None:
    named = directory_of(Config(data_dir=str(tmp_path / "data"), wal_dir=str(tmp_path / "log")))
    named.member.parent.mkdir()
    fill(named, BOOTSTRAP, sync=False)
    with closing(Pins()) as pins:
        directory = named.pinned_by(pins)
        swap_for_copy(getattr(named, part))
        before = sorted(tmp_path.rglob("*"))
        with pytest.raises(LostError):
            set_aside(directory, ValueError("it was damaged"))
    assert sorted(tmp_path.rglob("*")) == before
