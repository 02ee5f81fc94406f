"""migrate-from writes to no destination that is its source, or that clients have moved to."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from pykvd.client import Client
from tests.harness import ETCD, PYKVD, Kind, Server, newest_etcd, running, wait_until
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.cluster.cluster import clustered
from tests.integration.migration.answers import ctl
from tests.integration.migration.load import revision_of, visible
from tests.integration.migration.moving import Move, is_filled, moving
from tests.integration.pykvctl.runner import run_cli

SAME = "source and destination are the same cluster"
ENDED = "the migration to this cluster has ended"


def migrate(source: str, destination: str, *flags: str) -> tuple[int, str]:
    """The exit status and both outputs of a run that ends by itself."""
    words = ["migrate-from", source, "--finish", *flags]
    output, errors, status = run_cli(words, {"ETCDCTL_ENDPOINTS": destination})
    return status, (output + errors).decode()


def assert_refused_as_same(source: str, destination: str, *flags: str) -> None:
    status, printed = migrate(source, destination, *flags)
    assert (status, SAME in printed) == (1, True), printed
    for side, endpoints in (("source", source), ("destination", destination)):
        line = re.search(f"^{side}: .*", printed, re.MULTILINE)[0]
        assert all(each in line for each in endpoints.split(","))


@pytest.mark.etcd
@pytest.mark.parametrize("kind", [PYKVD, newest_etcd()[1]], ids=lambda kind: kind.name)
def test_migrating_a_server_to_itself_under_another_name_is_refused_before_any_write(
    kind: Kind, tmp_path: Path
) -> None:
    with running(kind) as server, Client(server.endpoint, timeout=60) as client:
        client.put("lock", "holder", lease=client.lease(600))
        before = visible(client, revision_of(client))
        alias = f"localhost:{server.client_port}"
        assert_refused_as_same(alias, server.endpoint)
        assert_refused_as_same(alias, server.endpoint, f"--data-dir={tmp_path / 'new'}")
        assert not (tmp_path / "new").exists()
        assert visible(client, revision_of(client)) == before
        assert not is_filled(client)


@pytest.mark.etcd
@pytest.mark.in_ci("grpc_proxy")
@pytest.mark.parametrize("intermediary", Intermediary, ids=str)
def test_migrating_to_another_member_of_the_source_cluster_is_refused_even_through_a_proxy(
    intermediary: Intermediary,
) -> None:
    with clustered() as cluster:
        cluster.start()
        first, *others = (member.endpoint for member in cluster)
        assert_refused_as_same(first, others[0])
        with in_front_of(others, intermediary) as front:
            assert_refused_as_same(first, front.endpoint)
            assert_refused_as_same(front.endpoint, first)


def test_migration_is_refused_if_the_destination_endpoints_include_the_source() -> None:
    with running(PYKVD) as source, running(PYKVD) as other:
        assert_refused_as_same(source.endpoint, f"{other.endpoint},{source.endpoint}")


@contextmanager
def twins(kind: Kind) -> Iterator[tuple[Server, Server]]:
    """Two clusters that advertise the same URLs, and so have the same cluster and member IDs."""
    peer = "http://127.0.0.1:1"
    flags = [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
    with running(kind, flags) as one, running(kind, flags) as other:
        yield one, other


@pytest.mark.etcd
@pytest.mark.parametrize("kind", [PYKVD, newest_etcd()[1]], ids=lambda kind: kind.name)
@pytest.mark.parametrize("lead", [0, 1], ids=["equal logs", "the source one entry ahead"])
def test_migration_accepts_a_distinct_destination_cluster_that_has_the_sources_cluster_id(
    kind: Kind, lead: int
) -> None:
    with twins(kind) as (source, destination), ExitStack() as stack:
        old = stack.enter_context(Client(source.endpoint, timeout=60))
        new = stack.enter_context(Client(destination.endpoint, timeout=60))
        assert old.maintenance.status().cluster_id == new.maintenance.status().cluster_id

        def level_logs() -> bool:
            ahead = old.maintenance.status().raft_index - new.maintenance.status().raft_index
            if ahead != lead:
                (new if ahead > lead else old).maintenance.alarms()  # adds an entry
            return ahead == lead

        wait_until(level_logs, "logs of the wanted lengths")
        status, printed = migrate(source.endpoint, destination.endpoint)
        assert status == 0, printed


def hold_and_move(move: Move) -> int:
    """Migrate a lock, up to the Ctrl-C; returns its lease."""
    lease = move.old.lease(600)
    move.old.put("lock", "holder", lease=lease)
    move.old.lease(600, id=7)
    move.begin()
    assert move.interrupt() == 130, move.printed
    return lease.id


USES = {
    "renewal": lambda move, lease: move.new.existing_lease(lease).refresh(),
    "grant": lambda move, _: move.new.lease(600),
    "revoke": lambda move, _: move.new.existing_lease(7).revoke(),
    "write": lambda move, _: move.new.put("key", "new"),
    "finish": lambda move, _: move.run("--finish"),
}


@pytest.mark.in_ci("renewal", "write")
@pytest.mark.parametrize("use", USES)
def test_rerunning_migrate_from_after_clients_used_the_destination_fails_without_writing(
    use: str,
) -> None:
    with moving(PYKVD, PYKVD) as move:
        lease = hold_and_move(move)
        USES[use](move, lease)
        before = visible(move.new, revision_of(move.new))
        move.old.existing_lease(lease).revoke()  # as its expiry in the abandoned source does
        for stop in (move.destination.kill, move.destination.stop):
            stop()
            move.destination.start()
            assert move.run("--finish") == 1
            assert ENDED in move.printed
            assert "if the clients have moved, nothing is left to do" in move.printed
            assert visible(move.new, revision_of(move.new)) == before
            assert not is_filled(move.new)


def test_repeating_migrate_from_finish_succeeds_only_while_both_clusters_are_identical() -> None:
    with moving(PYKVD, PYKVD) as move:
        hold_and_move(move)
        assert move.run("--finish") == 0, move.printed
        assert move.run("--finish") == 0, move.printed
        assert "source and destination are identical" in move.printed
        assert "has ended already" in move.printed
        assert not is_filled(move.new)
        move.old.lease(600)
        assert move.run("--finish") == 1
        assert ENDED in move.printed


def test_a_finished_migration_can_be_rerun_until_a_client_writes_to_the_destination() -> None:
    with moving(PYKVD, PYKVD) as move:
        move.begin()
        assert move.interrupt() == 130, move.printed
        assert move.run("--finish") == 0, move.printed
        move.old.put("late", "write")
        assert move.run("--finish") == 0, move.printed
        assert move.new.get("late")
        move.new.put("key", "ours")
        move.old.put("key", "theirs")
        move.old.put("later", "write")
        assert move.run("--finish") == 1
        assert "another client has written to it" in move.printed
        assert not move.new.get("later")
        assert not is_filled(move.new)


def test_migrating_to_a_cluster_that_clients_already_use_stays_refused_after_its_leader_dies() -> (
    None
):
    with running(PYKVD) as source, clustered() as cluster, ExitStack() as stack:
        cluster.start()
        endpoints = ",".join(member.endpoint for member in cluster)
        old = stack.enter_context(Client(source.endpoint, timeout=60))
        new = stack.enter_context(Client(endpoints.split(","), timeout=60))
        lease = old.lease(600)
        old.put("lock", "holder", lease=lease)

        def fill() -> bool:  # at feature level 1 a cluster is not frozen
            run_cli(
                ["--endpoints", endpoints, "migrate-from", source.endpoint, "--until-level"], {}
            )
            return is_filled(new)

        wait_until(fill, "a frozen copy")
        new.existing_lease(lease.id).refresh()
        cluster.leader().kill()
        lease.revoke()
        cluster.leader()
        for member in cluster.running:
            status, printed = migrate(source.endpoint, member.endpoint)
            assert (status, ENDED in printed) == (1, True), printed
        assert new.get("lock")


def test_a_restored_snapshot_of_a_migrated_cluster_is_accepted_as_destination(
    tmp_path: Path,
) -> None:
    with moving(PYKVD, PYKVD) as move:
        hold_and_move(move)
        move.new.put("key", "1")
        ctl("snapshot", "save", tmp_path / "db", server=move.destination)
        third = Server(PYKVD, tmp_path)
        ctl("snapshot", "restore", tmp_path / "db", f"--data-dir={third.data}", "--bump-revision=0")
        move.new.put("key", "2")
        try:
            third.start()
            status, printed = migrate(move.destination.endpoint, third.endpoint)
            assert status == 0, printed
        finally:
            third.kill()


@pytest.mark.etcd
def test_finishing_a_migration_to_etcd_fails_rather_than_revoke_a_lease_gone_from_the_source() -> (
    None
):
    with moving(PYKVD, ETCD) as move:
        lease = hold_and_move(move)
        assert move.run("--finish") == 1  # the lease would end at the source while it runs
        move.old.existing_lease(lease).revoke()
        assert move.run("--finish") == 1
        assert f"the destination runs already and has leases (7, {lease:x})" in move.printed
        assert move.new.get("lock")

        # The advice for a destination that no client has used.
        move.destination.kill()
        move.spawn("--finish")
        move.start_destination()
        assert move.command.wait(120) == 0, move.printed
        move.assert_identical()


def test_ctrl_c_while_waiting_for_the_destination_says_that_nothing_was_compared() -> None:
    with moving(PYKVD, PYKVD) as move:
        move.spawn()
        move.wait_for("waiting for the destination")
        assert move.interrupt() == 130
        assert "stopped without a comparison" in move.printed


def test_rerunning_migrate_from_with_data_dir_fails_and_says_to_omit_the_flag() -> None:
    with moving(PYKVD, PYKVD) as move:
        hold_and_move(move)
        assert move.run(f"--data-dir={move.destination.data}") == 1
        assert "run this command without --data-dir" in move.printed
        assert "--replace" not in move.printed
        assert move.run("--finish") == 0, move.printed


@pytest.mark.parametrize("cluster", ["", "default=http://localhost:2380,n2=http://n2.example:2380"])
def test_migrate_from_with_data_dir_says_to_add_further_members_with_member_add(
    cluster: str,
) -> None:
    with moving(PYKVD, PYKVD) as move:
        flags = [f"--initial-cluster={cluster}"] if cluster else []
        move.spawn(f"--data-dir={move.destination.data}", *flags)
        move.wait_for("start the server")
        assert "Add the others with `pykvctl member add`" in move.printed
