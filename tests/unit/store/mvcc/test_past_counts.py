"""Pages of old revisions against the plain model, through compactions and installed snapshots."""

from random import Random

import pytest

from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc import past_counts
from pykvd.store.mvcc.record_parsing import parse
from tests.unit.store.mvcc.requests import check_range, take_all
from tests.unit.store.mvcc.world import world

KEYS = [b"%02d" % number + end for number in range(20) for end in (b"", b"\0")]


def change(rng, each):
    first = rng.randrange(len(KEYS))
    keys = KEYS[first : first + rng.choice([1, 3, 30]) : rng.choice([1, 2])]
    each.happen(dict.fromkeys(keys, rng.choice([None, b"a", b"bb"])))


def install(source, target):
    for each in (source, target):
        each.disk.commit()
    copy = target.disk.backend.environment.path / "incoming"
    source.disk.backend.environment.copy_to(copy)
    target.disk.run(target.store.install(copy / "data.mdb", {}, lambda _: None))
    target.model, target.sweeping = source.model.copy(), iter(())


def read_pages(rng, each, revision):
    """Mostly on to the next page, sometimes to any other bound."""

    def between(_):
        if rng.random() < 0.02:
            change(rng, each)
            each.happen(rng.randrange(12))

    request = RangeRequest(key=b"\0", range_end=rng.choice([b"\0", b"15"]))
    for _ in range(8):
        if revision < each.model.compacted:
            return
        request.limit = rng.choice([0, 1, 2, 5])
        request.sort_order = rng.choice([0, 0, RangeRequest.DESCEND])
        request.sort_target = rng.choice([0, 0, 0, RangeRequest.MOD])
        request.min_mod_revision = rng.choice([0, 0, max(0, revision - 3)])
        expected = each.model.range(request, revision)
        with each.store.pinning(revision):
            found = take_all(each.store.steps(request, revision), between)
        check_range(request, found, expected)
        if found.more and rng.random() < 0.7:
            request.key = parse(found.kvs[-1]).key + b"\0"
        else:
            setattr(request, rng.choice(["key", "range_end"]), rng.choice([b"\0"] * 9 + KEYS))


@pytest.mark.parametrize("seed", range(12))
def test_paged_reads_of_old_revisions_agree_with_the_model(seed, monkeypatch):
    rng = Random(seed)
    monkeypatch.setattr(past_counts, "KEPT_BYTES", rng.choice([3000, 1 << 20]))
    monkeypatch.setattr("pykvd.store.mvcc.index.CHURN_KEPT", rng.choice([5, 1000]))
    with world() as each:
        for turn in range(1, 80):
            change(rng, each)
            each.store.step = rng.choice([1, 3, 20])
            back = rng.choice([0, 1, 2, 8])
            read_pages(rng, each, max(1, each.model.compacted, each.model.revision - back))
            if turn % 20 == 0:
                install(each, each)


def test_a_range_at_an_old_revision_returns_no_stale_cached_count_after_a_snapshot_install():
    request = RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    with world() as ours, world() as theirs:
        for each, count in ((ours, 30), (theirs, 20)):
            each.store.step = 3
            each.write(dict.fromkeys(KEYS[:count], b""))
            each.write(dict.fromkeys(KEYS, None))
        assert ours.store.range(request, 2).count == 30
        install(theirs, ours)
        assert ours.store.range(request, 2).count == 20
