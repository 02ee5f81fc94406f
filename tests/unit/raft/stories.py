"""Parsing and playing the stories of `testdata/*.txt`."""

from __future__ import annotations

from dataclasses import dataclass

from tests.unit.raft.scenario import Scenario


@dataclass
class Block:
    """Comments and commands, and the lines that are expected of them."""

    head: list[str]
    expected: list[str]

    @property
    def commands(self) -> list[str]:
        return [line for line in self.head if line and not line.startswith("#")]


def parse(text: str) -> list[Block]:
    blocks: list[Block] = []
    for paragraph in text.strip("\n").split("\n\n"):
        head, separator, expected = paragraph.partition("\n----")
        if separator:
            blocks.append(Block(head.split("\n"), expected.strip("\n").splitlines()))
        else:
            blocks.append(Block(paragraph.split("\n"), []))
    return blocks


def play(blocks: list[Block]) -> list[Block]:
    scenario = Scenario()
    return [Block(b.head, scenario.run(b.commands)) for b in blocks]
