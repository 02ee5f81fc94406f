"""Hashing off the loop: what is remembered, what is bounded, what takes its time."""

import asyncio
import base64
import os
import threading
import time
from collections.abc import AsyncIterator

import bcrypt
import pytest

from pykvd.api.v3.passwords import (
    REMEMBERED,
    REMEMBERED_FOR,
    Passwords,
    unknown_user_hash,
)
from pykvd.cluster.node.observation.audit import GAVE_UP
from pykvd.common.etcd.errors import RpcError

COST = 4


class Clock:
    """Seconds that pass when the test says so."""

    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def passwords(clock: Clock) -> AsyncIterator[Passwords]:
    made = Passwords(COST, clock=clock)
    yield made
    made.stop()


async def stored(passwords: Passwords, password: str) -> bytes:
    return base64.b64decode(await passwords.hash(password))


async def test_only_the_exact_password_matches_its_hash(passwords: Passwords) -> None:
    hashed = await stored(passwords, "secret")
    assert await passwords.check("u", "secret", hashed, 1)
    assert not await passwords.check("u", "Secret", hashed, 1)
    assert not await passwords.check("u", "", hashed, 1)
    assert await passwords.check("e", "", await stored(passwords, ""), 1)


async def test_hashes_are_salted_and_of_the_asked_cost(passwords: Passwords) -> None:
    one, other = await stored(passwords, "p"), await stored(passwords, "p")
    assert one != other
    assert one.startswith(b"$2b$04$")


@pytest.mark.parametrize("cost", [0, 3, 32])
async def test_an_invalid_bcrypt_cost_falls_back_to_10(cost: int) -> None:
    passwords = Passwords(cost, clock=Clock())
    assert (await stored(passwords, "p")).startswith(b"$2b$10$")
    passwords.stop()


async def test_repeated_logins_with_the_right_password_run_bcrypt_once_until_the_cache_expires(
    passwords: Passwords, clock: Clock
) -> None:
    hashed = await stored(passwords, "secret")
    for _ in range(5):
        assert await passwords.check("u", "secret", hashed, 1)
    assert passwords.computed == 2, "one to make the hash, one to check it"
    clock.now += REMEMBERED_FOR + 1
    assert await passwords.check("u", "secret", hashed, 1)
    assert passwords.computed == 3


async def test_concurrent_logins_with_the_same_password_share_their_bcrypt_computation(
    passwords: Passwords,
) -> None:
    hashed = await stored(passwords, "secret")
    checks = [passwords.check("u", "secret", hashed, 1) for _ in range(200)]
    assert all(await asyncio.gather(*checks))
    assert passwords.computed - 1 <= max(1, (os.cpu_count() or 1) // 2)


async def test_a_cached_password_is_not_accepted_after_the_auth_revision_changes(
    passwords: Passwords,
) -> None:
    hashed = await stored(passwords, "secret")
    assert await passwords.check("u", "secret", hashed, 1)
    changed = await stored(passwords, "other")
    assert not await passwords.check("u", "secret", changed, 2)


async def test_every_login_with_a_wrong_password_runs_bcrypt_again_and_fails(
    passwords: Passwords,
) -> None:
    hashed = await stored(passwords, "secret")
    assert await passwords.check("u", "secret", hashed, 1)
    for _ in range(3):
        assert not await passwords.check("u", "wrong", hashed, 1)
    assert passwords.computed == 5


@pytest.mark.parametrize("most", [20, pytest.param(REMEMBERED, marks=pytest.mark.slow)])
async def test_the_password_cache_is_bounded_and_stores_no_plaintext(
    passwords: Passwords, monkeypatch: pytest.MonkeyPatch, most: int
) -> None:
    monkeypatch.setattr("pykvd.api.v3.passwords.REMEMBERED", most)
    hashed = await stored(passwords, "topsecret")
    for number in range(most + 5):
        assert await passwords.check(f"u{number}", "topsecret", hashed, 1)
    assert len(passwords._verified) == most
    assert "topsecret" not in repr(vars(passwords))
    digests = {right.digest for right in passwords._verified.values()}
    assert len(digests) == most, "each entry has its own salt"


async def test_a_login_of_an_unknown_user_still_computes_a_bcrypt_hash(
    passwords: Passwords,
) -> None:
    assert not await passwords.check("nobody", "p", None, 1)
    assert passwords.computed == 1


@pytest.mark.parametrize("bad", [b"", b"junk", b"$2b$04$short", b"\xff"])
async def test_an_invalid_stored_hash_fails_the_check_and_still_costs_a_hash(
    passwords: Passwords, bad: bytes
) -> None:
    assert not await passwords.check("u", "p", bad, 1)
    assert passwords.computed == 1


@pytest.mark.parametrize("cost", [4, 9, 10, 12])
def test_the_dummy_hash_for_unknown_users_is_valid_bcrypt_of_the_configured_cost(cost: int) -> None:
    """bcrypt takes the cost from the hash; one that it cannot read would take no time."""
    assert bcrypt.hashpw(b"p", unknown_user_hash(cost))[:29] == unknown_user_hash(cost)[:29]


async def test_an_unknown_user_takes_as_long_as_a_wrong_password() -> None:
    """In processor time, which does not depend on what else the machine does."""
    passwords = Passwords(9, clock=Clock())
    hashed = await stored(passwords, "secret")

    async def cost(stored_hash: bytes | None) -> float:
        before = time.process_time()
        assert not await passwords.check("u", "wrong", stored_hash, 1)
        return time.process_time() - before

    wrong = await cost(hashed)
    for other in (None, b"", b"junk"):
        assert wrong / 3 < await cost(other) < wrong * 3
    passwords.stop()


async def test_a_password_over_72_bytes_is_refused_and_not_truncated(passwords: Passwords) -> None:
    hashed = await stored(passwords, "x" * 72)
    with pytest.raises(RpcError, match="bcrypt: password length exceeds 72 bytes"):
        await passwords.hash("x" * 73)
    assert await passwords.check("u", "x" * 72, hashed, 1)
    assert not await passwords.check("u", "x" * 73, hashed, 1), "a cut password is not the same"


@pytest.mark.parametrize(("length", "admitted"), [(1, 16_384), (1_000_000, 67)])
async def test_logins_beyond_the_queue_limit_get_too_many_requests(
    passwords: Passwords, length: int, admitted: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, hashed = "u" * length, await stored(passwords, "secret")
    # The first check must not end before all have begun, or the others would not have to wait.
    have_begun = threading.Event()
    checkpw = bcrypt.checkpw
    monkeypatch.setattr(bcrypt, "checkpw", lambda *given: have_begun.wait() and checkpw(*given))
    checks = [passwords.check(name, "secret", hashed, 1) for _ in range(admitted + 5)]
    running = asyncio.gather(*checks, return_exceptions=True)
    asyncio.get_running_loop().call_soon(have_begun.set)
    results = await running
    assert results[:admitted] == [True] * admitted
    assert {each.message for each in results[admitted:]} == {"etcdserver: too many requests"}
    assert passwords.computed == 2, "one to make the hash, one for all who log in"


async def test_no_hash_is_computed_for_a_client_that_has_disconnected(passwords: Passwords) -> None:
    hashed = await stored(passwords, "secret")
    with pytest.raises(RpcError, match=GAVE_UP):
        await passwords.check("u", "secret", hashed, 1, gone=lambda: True)
    assert passwords.computed == 1, "to make the hash"


async def test_hashing_a_password_after_shutdown_fails_with_server_stopped(
    passwords: Passwords,
) -> None:
    passwords.stop()
    with pytest.raises(RpcError, match="server stopped"):
        await passwords.hash("p")


async def test_hashing_does_not_block_the_event_loop() -> None:
    passwords = Passwords(9, clock=Clock())
    turns = 0
    task = asyncio.get_running_loop().create_task(passwords.hash("p"))
    while not task.done():
        await asyncio.sleep(0)
        turns += 1
    passwords.stop()
    assert turns > 5
