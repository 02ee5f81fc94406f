"""The counters' check finds each rule of identified writes that is taken out."""

import pytest

from pykvd.client.core import identity
from pykvd.cluster.node.node import ApplyError
from pykvd.store.apply.receipts import Receipts
from tests.simulation.counting import count

DROP, ENVELOPE = Receipts._drop_receipt, identity._envelope


def nothing(*_):
    return None


def drop_without_trace(receipts):
    DROP(receipts)
    receipts._dropped = receipts._dropped_doubted = 0
    receipts._save("meta", b"receipt/", None)


def new_sequence(ticket, writer, *rest):
    writer.sequence += 1
    return ENVELOPE(ticket, writer, *rest)


@pytest.mark.parametrize(
    ("name", "value", "forgets", "finding"),
    [
        ("store.apply.receipts.Receipts.find", nothing, False, "twice|raised"),
        ("store.apply.receipts.Receipts.load", nothing, False, "twice|raised|another state"),
        ("store.apply.receipts.Receipts._drop_receipt", drop_without_trace, True, "twice"),
        ("client.core.identity._envelope", new_sequence, False, "twice|raised"),
        ("store.lessor.Lessor.end_unused", nothing, False, "pile up"),
    ],
)
def test_the_exactly_once_check_detects_each_injected_deduplication_bug(
    monkeypatch, name, value, forgets, finding
):
    monkeypatch.setattr(f"pykvd.{name}", value)
    with pytest.raises((AssertionError, ApplyError), match=finding):
        [count(seed, forgets=forgets) for seed in range(20)]
