"""Clusters of a release and today's code: the way up, the way back, and who is refused."""

from random import Random

import pytest

import pykvd
import pykvd.backup
from pykvctl.connection.metrics import parse_metrics
from pykvd.client import EtcdError, txn
from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.levels import HIGHEST, LOWEST
from pykvd.pb import rpc_pb2
from tests.harness import PYKVD, wait_until
from tests.harness.models import seeds
from tests.harness.releases import HIGHEST_LEVELS
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.load import Load
from tests.integration.releases.mixed import HOLD, OPENER, connect, level, replace

SHORT_LOG = ("--snapshot-count=10", "--snapshot-catchup-entries=2")


def highest_level(old):
    return HIGHEST_LEVELS[old.name.removeprefix("pykvd ")]


def put_if_store_is_at(member, revision):
    condition = rpc_pb2.Compare(key=b"-", target=STORE_REVISION, mod_revision=revision)
    with connect(member) as client:
        return client.txn().when(condition).then(txn.put("guarded", "value")).commit()


def mix(cluster, old):
    """Bootstrap with n3 of the old release."""
    cluster["n3"].kind = old
    cluster.start()


def test_two_new_members_take_writes_at_level_5_and_the_last_release_joins_them(old):
    with clustered() as cluster:
        *first, late = cluster
        for member in first:
            member.spawn()
        for member in first:
            member.wait_ready()
        assert [level(each) for each in first] == [LOWEST] * 2
        assert put_if_store_is_at(first[0], 1).succeeded
        late.kind = old
        late.start()
        assert cluster.wait_equal() == 2
        wait_until(lambda: all(level(each) == highest_level(old) for each in cluster), "its level")
        replace(late, PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")


@pytest.mark.parametrize("old", ["0.14.1"], indirect=True)
def test_a_member_that_is_too_old_is_refused_with_the_way_out_and_returns_upgraded(old):
    with clustered() as cluster:
        *others, late = cluster
        late.kind = old
        for member in cluster:
            member.spawn()
        for member in cluster:
            wait_until(
                lambda m=member: "to 0.15.0 first; or stop all" in m.messages(), "the advice"
            )
        for member in others:
            member.wait_ready()
        assert put_if_store_is_at(others[0], 1).succeeded
        late.kill()
        late.kind = PYKVD
        late.start()
        assert cluster.wait_equal() == 2


class Rollout:
    """Replaces one member after the other under load, with something else going wrong each time."""

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.rng = Random(seed)
        self.users = 0

    def to(self, kind, *flags):
        members = self.rng.sample(list(self.cluster), 3)
        events = [*self.rng.sample([self.kill_leader, self.leave_behind], 2), None]
        for member, event in zip(members, events, strict=True):
            with Load(self.cluster, writers=2, readers=0) as load:
                replace(member, kind, *flags)
                load.wait_progress(10)
                if event:
                    event(load, member)
            self.cluster.wait_equal()
            # Members that were sent a snapshot have the whole history all the same.
            load.check()
            if member is members[0]:
                self.use_auth()

    def kill_leader(self, load, _replaced):
        leader = self.cluster.leader()
        leader.kill()
        load.wait_progress(10)
        leader.start()

    def leave_behind(self, load, replaced):
        """The member that was just replaced needs a snapshot, perhaps of the other release."""

        def got_snapshot():
            replaced.kill()
            load.wait_progress(150)
            replaced.start()
            return "installed a snapshot" in replaced.messages()

        wait_until(got_snapshot, "a snapshot", timeout=120)

    def use_auth(self):
        """Each member judges a user alike who was made through another."""
        self.users += 1
        name, members = f"user{self.users}", list(self.cluster)
        with connect(self.rng.choice(members)) as client:
            if self.users == 1:
                client.auth.add_user("root", "secret")
                client.auth.grant_role("root", "root")
            client.auth.add_role(name)
            client.auth.grant_permission(name, "readwrite", f"{name}/", prefix=True)
            client.auth.add_user(name, "secret")
            client.auth.grant_role(name, name)
            client.auth.enable()
        for member in members:
            with connect(member, user=name, password="secret") as client:
                client.put(f"{name}/{member.name}", "allowed")
                with pytest.raises(EtcdError, match="permission denied"):
                    client.put("other", "denied")
        with connect(members[0], user="root", password="secret") as client:
            client.auth.disable()
        for member in members:
            with connect(member) as client:
                assert client.count("other") == 0


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", seeds(10, short=1))
def test_upgrade_rollback_and_second_upgrade_under_load_lose_no_data(old, seed, tmp_path):
    archive = tmp_path / "archive"
    backups = (f"--backup-to={archive}", "--backup-lag=1s")
    with clustered(flags=(*QUICK, *SHORT_LOG, "--bcrypt-cost=4", *backups)) as cluster:
        for member in cluster:
            member.kind = old
        cluster.start()
        held = highest_level(old)
        wait_until(lambda: all(level(each) == held for each in cluster), "the old level")
        rollout = Rollout(cluster, seed)
        rollout.to(PYKVD, *HOLD)
        assert [level(each) for each in cluster] == [held] * 3
        rollout.to(old)
        before = cluster.wait_equal()
        # A revision that is not archived when its leader goes may be left with its keys only.
        check_backup(cluster["n1"], archive, before, tmp_path / "restored-early")
        rollout.to(PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        last = cluster.wait_equal()
        for revision in (before, last):
            check_backup(cluster["n1"], archive, revision, tmp_path / f"restored-{revision}")
        assert put_if_store_is_at(cluster["n2"], last).succeeded


def check_backup(member, archive, revision, directory):
    def restored():
        try:
            target = pykvd.backup.Target(data_dir=directory)
            return pykvd.backup.restore(str(archive), target, revision=revision)
        except pykvd.backup.ArchiveError:
            return None  # not archived yet

    wait_until(restored, f"a backup of revision {revision}", pause=0.5)
    with pykvd.serve(data_dir=directory, port=None) as copy, connect(member) as client:
        expected = client.range("", prefix=True, revision=revision)
        assert list(copy.client().range("", prefix=True)) == list(expected)


def test_old_release_member_stays_in_sync_when_the_log_has_empty_latency_probe_entries(old):
    with clustered() as cluster:
        mix(cluster, old)

        def empty_entries():
            with OPENER.open(f"{cluster['n1'].url}/metrics", timeout=30) as answer:
                sums = parse_metrics(answer.read().decode())
            return sums["pykvd_batch_size_count"] - sums["pykvd_batch_size_sum"]

        with connect(cluster["n1"]) as client:
            client.put("large", "")
            before = empty_entries()
            wait_until(
                lambda: client.put("large", bytes(600_000)) and empty_entries() > before, "a probe"
            )
        cluster.wait_equal()


@pytest.mark.parametrize("sender", ["n1", "n3"])
def test_a_raft_snapshot_sent_between_members_of_different_releases_is_installed(old, sender):
    receiver = "n3" if sender == "n1" else "n1"
    values = {f"k{size}": Random(size).randbytes(size) for size in range(100, 200_000, 3000)}
    with clustered(flags=(*QUICK, *SHORT_LOG)) as cluster:
        mix(cluster, old)
        assert cluster[receiver].stop() == 0
        with connect(cluster[sender]) as client:
            for key, value in values.items():
                client.put(key, value)
        assert cluster["n2"].stop() == 0
        cluster[receiver].start()
        with connect(cluster[receiver]) as client:
            assert {key: client.get(key).value for key in values} == values
        assert "installed a snapshot" in cluster[receiver].log_text()
