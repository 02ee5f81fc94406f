"""migrate-from with pauses, compactions, leases and large revisions, and its verdict."""

import threading
from contextlib import ExitStack, suppress
from random import Random

import pytest

from pykvd.client import Client, txn
from pykvd.client.errors import Compacted, LeaseNotFound
from tests.harness import ETCD, PYKVD, Kind, Server, newest_etcd, wait_until
from tests.harness.models import new_seed
from tests.harness.server import memory_directory
from tests.integration.migration.load import Load, revision_of
from tests.integration.migration.moving import TTL, Move, is_filled, moving
from tests.integration.migration.v2_calls import call

FILLED = "being filled by migrate-from"


def outlast_a_lease(client: Client) -> None:
    """Wait until a server has expired a lease: one granted earlier would have expired too."""
    lease = client.lease(TTL + 1)
    wait_until(lambda: lease.id not in client.leases(), "a lease to expire", pause=0.1)


def test_a_migration_destination_expires_no_leases_until_a_client_sends_it_a_keep_alive() -> None:
    with moving(PYKVD, PYKVD) as move:
        move.destination.flags += ("--auto-compaction-retention=1s",)
        kept, abandoned = move.old.lease(600), move.old.lease(TTL)
        abandoned.keep_alive()
        for value in "12":
            move.old.put("service", value, lease=abandoned)
        move.begin()
        assert move.interrupt() == 130
        move.assert_identical()
        move.destination.kill()
        move.destination.start()
        assert FILLED in move.destination.log_text()
        move.old.put("key", "1")
        for _ in range(50):
            move.old.lease(600)
        outlast_a_lease(move.old)
        assert move.run("--until-level") == 0, move.printed
        move.assert_identical()
        assert is_filled(move.new)
        move.new.existing_lease(kept.id).refresh()
        assert not is_filled(move.new)
        wait_until(lambda: not move.new.count("service"), "the lease to expire", pause=0.1)


def test_differences_between_the_clusters_are_reported_and_block_finish() -> None:
    with moving(PYKVD, PYKVD) as move:
        move.old.auth.add_role("reader")
        move.old.auth.add_user("ann", "first")
        move.begin()
        move.old.auth.grant_permission("reader", "read", "app/")
        assert move.interrupt() == 1
        assert "users and roles: DIFFERENT (role reader)\nsource and destination differ" in (
            move.printed
        )
        assert "only in its users and roles\nway out: repeat the source's changes" in move.printed
        move.new.auth.grant_permission("reader", "read", "app/")
        move.old.auth.change_password("ann", "second")
        assert move.run("--finish") == 1
        assert "changes that only the source has: 1, perhaps of passwords" in move.printed
        assert is_filled(move.new)
        move.new.auth.change_password("ann", "second")
        assert move.run("--finish") == 0, move.printed
        assert not is_filled(move.new)


def test_migrating_to_a_destination_whose_data_differs_from_the_source_is_refused() -> None:
    with moving(PYKVD, PYKVD) as move:
        move.destination.start()
        move.old.put("key", "theirs")
        move.new.put("key", "ours")
        assert move.run("--until-level") == 1
        assert "differ at revision 2: it is not a copy" in move.printed
        assert not is_filled(move.new)


@pytest.mark.in_ci("pykvd")
@pytest.mark.parametrize("source", [PYKVD, ETCD], ids=lambda kind: kind.name)
def test_large_revisions_and_compactions_are_replayed_at_the_destination(source: Kind) -> None:
    with moving(source, PYKVD, "--max-request-bytes=6000000") as move:
        move.destination.flags += ("--max-request-bytes=200000", "--max-txn-ops=2")
        lease = scattered_lease(move.old)
        move.begin()
        lease.revoke()
        move.old.txn().then(txn.put("a", bytes(4_500_000)), txn.put("b", bytes(900_000))).commit()
        revision = move.old.put("a", "small").revision
        move.catch_up()
        assert move.new.get("a", revision=revision - 1).value == bytes(4_500_000)
        move.old.compact(revision - 1, physical=True)
        wait_until(lambda: move.new.maintenance.hash_kv().compact_revision > 0, "the compaction")
        assert move.interrupt() == 130
        move.assert_identical()
        assert f"keys: same (hash {move.old.maintenance.hash_kv().hash})" in move.printed


def scattered_lease(client: Client) -> object:
    lease = client.lease(600)
    for start in range(0, 200, 50):
        numbers = range(start, start + 50)
        puts = [txn.put(f"{n}/short", "", lease=lease) for n in numbers]
        client.txn().then(*puts, *(txn.put(f"{n}/long", "") for n in numbers)).commit()
    return lease


@pytest.mark.etcd
def test_migration_accepts_a_fully_compacted_source_unless_uncopied_revisions_were_compacted() -> (
    None
):
    with moving(ETCD, PYKVD) as move:
        move.old.put("key", "1")
        move.old.compact(move.old.put("key", "2").revision, physical=True)
        move.begin()
        assert move.interrupt() == 130
        move.assert_identical()
        move.old.put("key", "3")
        move.old.compact(move.old.put("key", "4").revision, physical=True)
        assert move.run("--until-level") == 1
        assert "the source has compacted revisions that the destination lacks" in move.printed


@pytest.mark.etcd
def test_migrating_an_etcd_with_only_hidden_v2_keys_is_refused_without_skip_v2() -> None:
    with moving(ETCD, PYKVD, "--enable-v2") as move:
        call(move.source, "PUT", "keys/_hidden?value=up")
        assert move.run(f"--data-dir={move.destination.data}") == 1
        assert "the source serves the v2 API" in move.printed
        assert not move.destination.data.exists()
        move.begin("--skip-v2")


def test_v2_keys_with_a_ttl_expire_during_a_migration_without_the_destination_diverging() -> None:
    with moving(PYKVD, PYKVD, "--enable-v2") as move:
        move.destination.flags += ("--enable-v2",)
        call(move.source, "PUT", "keys/kept?value=v")
        move.begin()
        call(move.source, "PUT", "keys/brief?value=v&ttl=1")
        wait_until(lambda: "errorCode" in call(move.source, "GET", "keys/brief")[1], "the expiry")
        assert move.interrupt() == 130, move.printed
        move.assert_identical()
        assert is_filled(move.new)


@pytest.mark.long
def test_lease_expiry_stays_suspended_when_a_new_member_leads_the_migration_destination() -> None:
    with moving(PYKVD, PYKVD) as move, ExitStack() as stack:
        lease = move.old.lease(TTL)
        lease.keep_alive()
        move.old.put("service", "up", lease=lease)
        first = f"http://127.0.0.1:{move.destination.peer_port}"
        move.begin(f"--initial-advertise-peer-urls={first}", f"--initial-cluster=default={first}")
        second = Server(PYKVD, stack.enter_context(memory_directory()))
        stack.callback(second.kill)
        url = f"http://127.0.0.1:{second.peer_port}"
        cluster = f"--initial-cluster=default={first},second={url}"
        second.flags = ("--name=second", cluster, "--initial-cluster-state=existing")
        added = move.new.cluster.add([url]).id
        second.start()
        client = stack.enter_context(Client(second.endpoint, timeout=60))
        if client.maintenance.status().leader != added:
            move.new.maintenance.move_leader(added)
        move.old.txn().then(*(txn.put(key, bytes(700_000)) for key in "ab")).commit()
        outlast_a_lease(move.old)
        assert move.interrupt() == 130, move.printed
        move.assert_identical()
        assert is_filled(client)
        # The first member is a follower now, and passes the renewal on.
        move.new.existing_lease(lease.id).refresh()
        wait_until(lambda: not client.count("service"), "the lease to expire", pause=0.1)
        assert (
            client.maintenance.hash_kv().hash
            == move.new.maintenance.hash_kv(revision_of(move.new)).hash
        )


@pytest.mark.etcd
@pytest.mark.long
def test_pausing_a_migration_to_etcd_loses_leases_unless_etcd_is_stopped_meanwhile() -> None:
    with moving(PYKVD, ETCD) as move:
        lease, scattered = move.old.lease(TTL), scattered_lease(move.old)
        lease.keep_alive()
        move.old.put("service", "up", lease=lease)
        move.begin()
        scattered.revoke()
        move.catch_up()
        move.destination.kill()
        assert move.interrupt() == 130
        move.old.put("key", "1")
        outlast_a_lease(move.old)
        move.spawn()
        move.start_destination()
        move.wait_for("level at")
        assert move.interrupt() == 130
        move.assert_identical()
        wait_until(lambda: not move.new.count("service"), "the lease to expire", pause=0.1)
        assert move.run("--until-level") == 1
        assert f"lease {lease.id:x} expired at the destination" in move.printed
        assert "way out: start again from a new snapshot" in move.printed


class Chaos:
    """Faults during a move. The source is compacted only up to what the destination has."""

    def __init__(self, move: Move, rng: Random) -> None:
        self._move = move
        self._rng = rng
        self._is_plain = move.destination.kind.name == "etcd"

    def compact(self) -> None:
        self._move.catch_up()
        revision = revision_of(self._move.new) - self._rng.choice((0, 0, 5))
        with suppress(Compacted):
            self._move.old.compact(max(1, revision), physical=self._rng.random() < 0.5)

    def restart_source(self) -> None:
        self._move.source.kill()
        self._move.source.start()

    def restart_destination(self) -> None:
        move = self._move
        # After SIGTERM etcd would wait for the test's own connection, and let leases expire.
        move.reconnect()
        self._rng.choice((move.destination.kill, move.destination.stop))()
        move.destination.start()

    def pause(self) -> None:
        move = self._move
        if self._is_plain:
            move.destination.kill()
        move.close()
        if self._rng.random() < 0.5:
            outlast_a_lease(move.old)
        move.spawn()
        if self._is_plain:
            move.start_destination()
        move.wait_for("following from")


def check_random_move(source: Kind, destination: Kind, seed: int, rounds: int) -> None:
    rng = Random(seed)
    # etcd gives each lease one TTL after its start, in which the command must have reached it.
    load = Load(Random(seed), (2 if destination is PYKVD else TTL, 600))
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.02):
            load.step(move.old, compacts=False)

    with moving(source, destination) as move:
        writer = threading.Thread(target=write)
        writer.start()
        try:
            move.begin()
            chaos = Chaos(move, rng)
            faults = [chaos.compact, chaos.restart_source, chaos.restart_destination, chaos.pause]
            for _ in range(rounds):
                for fault in rng.sample(faults, len(faults)):
                    fault()
        finally:
            done.set()
            writer.join()
        # No lease may expire between the verdict and the test's own comparison.
        for lease in move.old.leases():
            with suppress(LeaseNotFound):
                if (short := move.old.existing_lease(lease)).ttl < 600:
                    short.revoke()
        move.catch_up()
        wait_until(lambda: set(move.new.leases()) == set(move.old.leases()), "the same leases")
        move.close()
        assert move.run("--until-level") == 0, move.printed
        move.assert_identical()


@pytest.mark.etcd
def test_a_migration_under_seeded_load_and_faults_ends_with_identical_clusters() -> None:
    check_random_move(newest_etcd()[1], PYKVD, seed=1, rounds=1)


@pytest.mark.etcd
@pytest.mark.long
@pytest.mark.parametrize("way", ["from etcd", "from etcd", "to etcd", "between pykvds"] * 4)
def test_migrations_under_random_load_and_faults_end_with_identical_clusters(way: str) -> None:
    seed = new_seed()
    print(f"seed {seed}")
    etcd = newest_etcd()[1]
    kinds = {"from etcd": (etcd, PYKVD), "to etcd": (PYKVD, etcd)}.get(way, (PYKVD, PYKVD))
    check_random_move(*kinds, seed, rounds=3)
