"""While settings are invalid, every process finds the last valid values; on virtual time."""

import asyncio
from dataclasses import dataclass

import pytest

from pykvd.client import errors
from tests.unit.client.virtual_runs import running

pytestmark = pytest.mark.filterwarnings("ignore:.*the last valid settings stay in use")


@dataclass
class Limits:
    rate: int = 10
    is_open: bool = True


@dataclass
class OnlyRate:
    rate: int = 10


@dataclass
class Lax:
    rate: int | str = 10
    is_open: bool = True


@pytest.fixture
def world(make_world):
    return make_world(1)


def fallbacks(world):
    return world.store.history.now(b"s/.last-valid-")


async def mistype(client):
    await client.put("s/rate", "5")
    await client.put("s/rate", "5o")


async def compact(client):
    await client.compact((await client.put("other", "")).revision)


async def first_value(client, model=Limits, **options):
    async with client.settings("s/", model, **options) as settings:
        return settings.value


@pytest.mark.parametrize("finder", ["running", "starting"])
@pytest.mark.parametrize("mender", ["update", "running", "starting"])
def test_a_key_keeps_the_valid_values_through_a_compaction_until_they_are_mended(
    world, finder, mender
):
    @running(world)
    async def _(client):
        if finder == "running":
            async with client.settings("s/", Limits):
                await mistype(client)
                await asyncio.sleep(1)
        else:
            await mistype(client)
            await first_value(client)
        await compact(client)
        async with client.settings("s/", Limits) as late:
            assert (late.value, late.error.fields) == (Limits(5), ["rate"])
            if mender == "update":
                await late.update(rate=6)
            elif mender == "running":
                await client.put("s/rate", "6")
                await asyncio.sleep(1)
        if mender == "starting":
            await client.put("s/rate", "6")
            await first_value(client)
        assert not fallbacks(world)


@dataclass
class Login:
    user: str
    password: str


@dataclass
class Guest:
    user: str
    password: str = ""


@pytest.mark.parametrize(
    "changes",
    [
        [("s/", None)],
        [("s/password", None)],
        [("s/password", None), ("s/user", None)],
        [("s/", None), ("s/user", "you")],
        [("s/user", b"\xff"), ("s/password", None)],
    ],
)
def test_deleting_a_setting_leaves_no_copy_of_its_secret(world, changes):
    @running(world)
    async def _(client):
        await client.put_many({"s/user": "me", "s/password": "secret"})
        async with client.settings("s/", Login) as settings:
            for key, value in changes:
                if value is None:
                    await client.delete(key, prefix=key.endswith("/"))
                else:
                    await client.put(key, value)
                await asyncio.sleep(1)
            assert settings.value == Login("me", "secret")
        assert await first_value(client, Login) == Login("me", "secret")  # from the history
        assert not fallbacks(world)


def test_a_model_that_needs_a_deleted_setting_leaves_the_key_of_one_that_does_not(world):
    @running(world)
    async def _(client):
        await client.put_many({"s/user": "me", "s/password": "secret"})
        async with client.settings("s/", Login), client.settings("s/", Guest):
            await client.delete("s/password")
            await asyncio.sleep(1)
            await client.put("s/user", b"\xff")
            await asyncio.sleep(2)
            revision = world.store.history.revision
            await asyncio.sleep(10)
            assert world.store.history.revision == revision
        await compact(client)
        assert await first_value(client, Guest) == Guest("me")


def test_newer_valid_values_in_the_history_replace_those_of_the_key(world):
    @running(world)
    async def _(client):
        await mistype(client)
        await first_value(client)
        await client.put("s/rate", "7")
        await client.put("s/rate", "5o")
        assert await first_value(client) == Limits(7)
        await compact(client)
        assert await first_value(client) == Limits(7)


@pytest.mark.parametrize("source", ["history", "key"])
def test_a_process_that_reconnects_gets_the_valid_values_that_it_has_missed(world, source):
    @running(world)
    async def _(client):
        async with world.client(2) as other, other.settings("s/", Limits) as far:
            world.network.cut_off.add(2)
            await asyncio.sleep(30)
            await client.put("s/is_open", "false")
            await mistype(client)
            if source == "key":
                await first_value(client)
                await compact(client)
            world.network.cut_off.clear()
            await asyncio.sleep(30)
            assert (far.value, far.stale) == (Limits(5, is_open=False), False)


def test_models_with_other_fields_or_laxer_types_do_not_fight_over_a_key(world):
    @running(world)
    async def _(client):
        async with (
            client.settings("s/", Limits),
            client.settings("s/", OnlyRate),
            client.settings("s/", Lax),
        ):
            await mistype(client)
            await client.put("s/is_open", "false")
            await asyncio.sleep(2)
            revision = world.store.history.revision
            await asyncio.sleep(10)
            assert (world.store.history.revision, len(fallbacks(world))) == (revision, 2)
        await compact(client)
        assert await first_value(client) == Limits(5)


async def enable_auth_with_reader(client):
    for name in ("root", "reader"):
        await client.auth.add_role(name)
        await client.auth.add_user(name, "secret")
        await client.auth.grant_role(name, name)
    await client.auth.grant_permission("reader", "read", "s/", "s0")
    await client.auth.enable()


def test_a_start_on_deleted_settings_tries_no_write(world, caplog):
    caplog.set_level("INFO")

    @running(world)
    async def _(client):
        await client.put_many({"s/user": "me", "s/password": "secret"})
        await client.delete("s/", prefix=True)
        await enable_auth_with_reader(client)
        async with world.client(2, user="reader", password="secret") as reader:
            assert await first_value(reader, Login) == Login("me", "secret")
        assert "cannot update" not in caplog.text


def test_a_user_who_may_only_read_starts_with_the_history(world):
    @running(world)
    async def _(client):
        await mistype(client)
        await enable_auth_with_reader(client)
        async with (
            world.client(2, user="reader", password="secret") as reader,
            reader.settings("s/", Limits) as settings,
        ):
            await asyncio.sleep(10)
            assert (settings.value, settings.stale, fallbacks(world)) == (Limits(5), False, [])


@pytest.mark.parametrize("key", ["s/heartbeat", "s/rate"])
def test_the_search_skips_other_keys_and_ends_at_the_timeout(world, key):
    @running(world)
    async def _(client):
        await mistype(client)
        began = world.scheduler.now
        for _ in range(100):
            await client.put(key, "x")
        timeout = (world.scheduler.now - began) / 2  # the time of 50 requests
        if key == "s/heartbeat":
            assert await first_value(client, timeout=timeout) == Limits(5)
            return
        began = world.scheduler.now
        with pytest.raises(errors.DeadlineExceeded):
            await first_value(client, timeout=timeout)
        assert world.scheduler.now - began < 1.2 * timeout
