"""Runs the stories of `testdata/*.txt` and compares what they print, line by line.

A file is a sequence of blocks: comment lines (`#`), commands, `----`, and what they print. The
commands are the methods of `Scenario`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.raft.stories import Block, parse, play

FILES = sorted((Path(__file__).parent / "testdata").glob("*.txt"))


def render(blocks: list[Block]) -> str:
    paragraphs = []
    for block in blocks:
        lines = list(block.head)
        if block.commands:
            lines += ["----", *block.expected]
        paragraphs.append("\n".join(lines))
    return "\n\n".join(paragraphs) + "\n"


@pytest.mark.parametrize("path", FILES, ids=[path.stem for path in FILES])
def test_each_scenario_file_replays_to_its_recorded_trace(path: Path, rewrite: bool) -> None:
    blocks = parse(path.read_text())
    played = render(play(blocks))
    assert played == render(play(blocks)), "the same commands gave two different traces"
    if rewrite:
        path.write_text(played)
    assert played.splitlines() == path.read_text().splitlines()
