"""Clusters of a release and today's code: the way up, the way back, and who is refused."""

import json
import threading
from contextlib import contextmanager
from random import Random

import pytest

import pykvd
import pykvd.backup
from pykvctl.connection.metrics import parse_metrics
from pykvd.client import EtcdError, txn
from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.levels import HIGHEST
from pykvd.common.version import VERSION, build
from pykvd.pb import rpc_pb2
from tests.harness import PYKVD, wait_until
from tests.harness.models import seeds
from tests.harness.releases import HIGHEST_LEVELS, newest_in_ci
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.load import Load
from tests.integration.releases.mixed import HOLD, OPENER, connect, level, replace

pytestmark = pytest.mark.interop

BELOW_HIGHEST = [release for release, level in HIGHEST_LEVELS.items() if level < HIGHEST]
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


@pytest.mark.long
@pytest.mark.parametrize("old", ["0.1.0", "0.2.0"], indirect=True)
def test_a_txn_needing_a_newer_feature_level_is_refused_and_names_the_old_member(old):
    with clustered() as cluster:
        mix(cluster, old)
        held_back = r"needs feature level 2.* held back by n3 \(release 0.2.0 or older\)$"

        def is_refused():
            with pytest.raises(EtcdError, match="needs feature level 2") as caught:
                put_if_store_is_at(cluster["n1"], 99)
            return "not connected" not in str(caught.value) and caught.match(held_back)

        wait_until(is_refused, "the refusal to name n3 alone")
        assert cluster.wait_equal() == 1

        with OPENER.open(f"{cluster['n1'].url}/v3/overview/members", b"{}", 30) as answer:
            shown = {each["member"]["name"]: each for each in json.load(answer)["members"]}
        fields = ("version", "build", "level", "highest_level")
        assert [shown["n1"].get(each) for each in fields] == [VERSION, build(), 1, HIGHEST]
        assert [shown["n3"].get(each) for each in fields] == [old.name[-5:], None, 1, 1]

        replace(cluster["n3"], PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        assert not put_if_store_is_at(cluster["n1"], 99).succeeded
        assert put_if_store_is_at(cluster["n3"], 1).succeeded
        assert cluster.wait_equal() == 2


@pytest.mark.long
@pytest.mark.parametrize("old", ["0.3.0"], indirect=True)
def test_the_cluster_feature_level_rises_only_after_the_oldest_member_is_upgraded(old):
    with clustered() as cluster:
        mix(cluster, old)
        wait_until(lambda: all(level(each) == 2 for each in cluster), "level 2")
        assert put_if_store_is_at(cluster["n3"], 1).succeeded
        assert cluster.wait_equal() == 2
        assert [level(each) for each in cluster] == [2, 2, 2]

        replace(cluster["n3"], PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        assert put_if_store_is_at(cluster["n3"], 2).succeeded
        assert cluster.wait_equal() == 3


@pytest.mark.parametrize("old", newest_in_ci(BELOW_HIGHEST), indirect=True)
def test_a_member_that_is_too_old_is_refused_when_it_starts_or_joins(old):
    with clustered(("n1", "n2")) as cluster:
        cluster.start()
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        late = cluster.newcomer("n3")
        with connect(cluster["n1"]) as client:
            wait_until(lambda: add_learner(client, late), "the cluster to take a learner")
        late.kind = old
        late.spawn()
        wait_until(lambda: "too old for this cluster" in late.messages(), "the reason")
        with connect(cluster["n1"]) as client:
            client.put("after", "the refusal")
        assert not late.log_text().count("installed a snapshot")

        late.kill()
        late.kind = PYKVD
        late.start()
        assert level(late) == HIGHEST
        assert late.stop() == 0
        late.kind = old
        late.spawn()
        assert late.wait_exit() == 1
        assert f"version {HIGHEST}" in late.messages()
        late.kind = PYKVD
        late.start()


def add_learner(client, member):
    try:
        client.cluster.add([member.peer_url], learner=True)
    except EtcdError as error:
        if "unhealthy" not in str(error):
            raise
        return False
    return True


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
                with self.starting(load):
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
        with self.starting(load):
            leader.start()

    @contextmanager
    def starting(self, load):
        """Beside 0.1.0, pause the writes if a start takes long.

        That release keeps no log behind a snapshot that it sends. With so short a log, and writes
        that go on, it may send one after the other for ever.
        """
        timer = threading.Timer(3.0, load.paused.set)
        if any("0.1.0" in each.kind.name for each in self.cluster):
            timer.start()
        try:
            yield
        finally:
            timer.cancel()
            if timer.is_alive():
                timer.join()
            load.paused.clear()

    def leave_behind(self, load, replaced):
        """The member that was just replaced needs a snapshot, perhaps of the other release."""

        def got_snapshot():
            replaced.kill()
            load.wait_progress(150)
            with self.starting(load):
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
    backups = () if "0.1.0" in old.name else (f"--backup-to={archive}", "--backup-lag=1s")
    with clustered(flags=(*QUICK, *SHORT_LOG, "--bcrypt-cost=4", *backups)) as cluster:
        for member in cluster:
            member.kind = old
        cluster.start()
        held = highest_level(old)
        wait_until(lambda: all(level(each) == held for each in cluster), "the old level")
        rollout = Rollout(cluster, seed)
        rollout.to(PYKVD, *HOLD)
        assert [level(each) for each in cluster] == [held] * 3
        if held == 1:
            with pytest.raises(EtcdError, match=r"held back by .*n1 \(--hold-level\)"):
                put_if_store_is_at(cluster["n1"], 99)
        rollout.to(old)
        before = cluster.wait_equal()
        # A revision that is not archived when its leader goes may be left with its keys only.
        if backups:
            check_backup(cluster["n1"], archive, before, tmp_path / "restored-early")
        rollout.to(PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        last = cluster.wait_equal()
        for revision in (before, last) if backups else ():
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
