"""A member that has lost a part of its directory says so, and is whole again with it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.common.levels import HIGHEST
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.levels import release_of
from tests.simulation.simulator.corruption import KINDS, PAGE_BYTES
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.rollout import Release
from tests.simulation.simulator.script import Script

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize("kind", ["log lost", "store lost", "directory emptied"])
def test_a_member_that_lost_its_wal_or_its_store_refuses_to_start(kind: str) -> None:
    with Script() as script:
        damaged = script.followers[0]
        script.put(script.leader, b"k0")
        damaged.crash()
        damaged.damage.strike(kind)
        assert script.world.counts[f"{kind}: refused"] == 1
        damaged.start()
        script.put(script.leader, b"k1")


def test_a_member_refuses_to_start_with_a_flipped_bit_in_a_large_value_of_a_compacted_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Where the head of a page would be, if a value did not go on there."""

    def flip(member: Path, *_: object) -> None:
        (path,) = member.glob("db/*/data.mdb")
        content = bytearray(path.read_bytes())
        pages = range(0, len(content), PAGE_BYTES)
        content[next(at for at in pages if content.startswith(b"x" * 16, at)) + 11] ^= 2
        path.write_bytes(content)

    monkeypatch.setitem(KINDS, "store with a flipped bit", flip)
    with Script() as script:
        leader, damaged = script.leader, script.followers[0]
        script.put(leader, b"k0")
        script.compact(leader, script.put(leader, b"k0"))
        value = b"%d.%b" % (script.number, b"x" * 33_000)
        script.do(leader, Method.PUT, rpc.PutRequest(key=b"k0", value=value))
        script.run(1.0)
        damaged.crash()
        damaged.damage.strike("store with a flipped bit")
        assert script.world.counts["store with a flipped bit: refused"] == 1
        damaged.start()


@pytest.mark.parametrize("kind", KINDS)
def test_a_member_with_a_damaged_data_directory_refuses_to_start_unless_no_loss_is_evident(
    kind: str,
) -> None:
    """`Damage` checks it; what the first stroke met is the old directory of the second."""
    with Script(snapshot_count=5, snapshot_catchup=0) as script:
        damaged = script.followers[0]
        for _ in range(4):
            for number in range(12):
                script.put(script.leader, b"k%d" % (number % 3))
            damaged.crash()
            damaged.damage.strike("log lost")
            damaged.damage.strike(kind)
            damaged.start()
            script.until(lambda: damaged.serving)


@pytest.mark.parametrize("level", [2, HIGHEST])
def test_a_flipped_bit_in_the_stored_member_list_prevents_startup_from_feature_level_3_on(
    monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    def flip(member: Path, *_: object) -> None:
        (path,) = member.glob("db/*/data.mdb")
        path.write_bytes(path.read_bytes().replace(b'"name": "m1"', b'"name": "m0"'))

    monkeypatch.setitem(KINDS, "store with a flipped bit", flip)
    script = Script()
    if level < HIGHEST:  # so that the checks do not expect the level to rise
        for process in script.members:
            process.next_release = Release.OLD_HELD
    with release_of(level), script:
        damaged = script.followers[0]
        script.run(1.0)
        damaged.crash()
        damaged.damage.strike("store with a flipped bit")
        assert script.world.counts["store with a flipped bit: refused"] == (level >= 3)
        damaged.start()
