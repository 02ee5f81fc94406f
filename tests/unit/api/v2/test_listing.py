"""A long listing is encoded in steps, from the tree as it was at the start."""

import json

import pytest

from pykvd.api.v2.answers import encode_listing
from pykvd.api.v2.nodes import Node, Tree
from tests.harness.steps import counting

COUNT = 3000


@pytest.mark.parametrize("ordered", [False, True])
def test_a_long_directory_listing_omits_key_changes_made_while_it_is_being_encoded(ordered):
    tree, paths = Tree(), [f"/d/{number * 7 % COUNT:04}" for number in range(COUNT)]
    for path in (*paths, "/d/_hidden"):
        tree.put(Node(path, "<old>", 1, 1))
    work = encode_listing(tree.root, 0.0, recursive=True, ordered=ordered)
    lines = []
    while True:
        tree.remove(paths[-1 - len(lines)])
        tree.put(Node(paths[len(lines)], "new", 2, 2))
        try:
            with counting() as steps:
                next(work)
        except StopIteration as end:
            (directory,) = json.loads(end.value)["node"]["nodes"]
            break
        lines.append(steps.count)
    assert [each["key"] for each in directory["nodes"]] == (sorted(paths) if ordered else paths)
    assert {each["value"] for each in directory["nodes"]} == {"<old>"}
    assert max(lines) < sum(lines) / 5
