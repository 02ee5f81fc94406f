"""What `compare_and_swap` and `undo` leave as it is; on virtual time."""

from tests.unit.client.virtual_runs import running


def test_compare_and_swap_keeps_the_lease_of_its_key(make_world):
    @running(make_world(1))
    async def _(client):
        await client.put("k", "old", ttl=60)
        before = await client.get("k")
        assert await client.compare_and_swap("k", "old", "new")
        after = await client.get("k")
        assert after.value == b"new"
        assert after.lease == before.lease != 0


def test_undo_of_a_prefix_deletion_restores_only_the_keys_not_written_since(make_world):
    @running(make_world(1))
    async def _(client):
        await client.put_many({"p/deleted": "old", "p/untouched": "old", "p/written": "old"})
        await client.delete("p/", prefix=True)
        revision = (await client.range("p/", prefix=True)).revision
        await client.put_many({"p/deleted": "new", "p/written": "new"})
        await client.delete("p/deleted")
        undone = await client.undo("p/", prefix=True, revision=revision)
        assert undone.skipped == [b"p/deleted", b"p/written"]
        found = {each.key: each.value for each in await client.range("p/", prefix=True)}
        assert found == {b"p/untouched": b"old", b"p/written": b"new"}
