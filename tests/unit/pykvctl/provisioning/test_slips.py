"""An operator's slips: a stale or lost folder, the wrong restore, and a harmful setting."""

import shutil
import subprocess
import sys
from contextlib import suppress
from copy import deepcopy

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning import recovering
from pykvctl.provisioning.authority import Authority, read_certificates
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.settings import backup_keys
from tests.harness.releases import released
from tests.unit.pykvctl.provisioning.model import Host, Killed, Model
from tests.unit.pykvctl.provisioning.operator import (
    KEEP,
    abort,
    almost_restore,
    assert_as_before,
    install,
    killed_at_each_step,
    remove_first,
    restore_latest,
)

pytestmark = pytest.mark.slow

KEY = "ab" * 32


def copy_of(model: Model) -> ClusterFolder:
    path = model.folder.path
    return ClusterFolder(shutil.copytree(path, path.with_name("copy")), input, 1)


def recover(model: Model, *, is_lost: bool = False) -> str:
    if is_lost:
        shutil.rmtree(model.folder.path)
    model.folder = ClusterFolder(model.folder.path, input, 1)
    recovering.recover(model.folder, model, ["a"], model.said.append)
    return "\n".join(model.said)


@pytest.mark.parametrize(
    "change",
    [lambda x: x.apply(f"{KEEP}=2d"), lambda x: (x.folder.renew(), x.apply()), remove_first],
)
def test_hosts_commands_refuse_an_outdated_copy_of_the_cluster_config_folder(three, change):
    copy = copy_of(three)
    change(three)
    three.folder, three.steps = copy, []
    for command in (
        install,
        restore_latest,
        remove_first,
        lambda x: x.apply("A=b", overwrite=True),
    ):
        with pytest.raises(CommandError, match="hosts recover"):
            command(three)
    assert three.steps == []


def test_hosts_apply_from_a_stale_config_folder_refuses_to_start_a_removed_member(three):
    copy = copy_of(three)
    three.lose("a")
    remove_first(three)
    three.folder, three.hosts["a"].is_reachable = copy, True
    with pytest.raises(CommandError, match="hosts recover"):
        three.rollout().apply("a")


def test_hosts_apply_works_from_an_up_to_date_copy_of_the_config_folder(three):
    copy = copy_of(three)
    three.apply()
    three.folder = copy
    assert not three.apply(f"{KEEP}=2d").skipped


def test_hosts_recover_updates_an_outdated_config_folder_and_keeps_its_ca(three):
    copy, ca = copy_of(three), three.folder.files("b")["ca.crt"]
    remove_first(three)
    three.apply(f"{KEEP}=2d")
    three.folder, three.steps = copy, []
    recover(three)
    three.apply()
    assert (copy.hosts, copy.files("b")["ca.crt"], three.did("restart")) == (["b", "c"], ca, "")


def test_hosts_recover_in_a_moved_folder_keeps_custom_endpoints_and_updates_paths(three, home):
    three.folder.add_user("shop")
    env = three.folder.admin / "env"
    env.write_text(env.read_text().replace("ENDPOINTS=", "ENDPOINTS=balancer:2379,"))
    three.folder = ClusterFolder(three.folder.path.rename(home / "moved"), input, 1)
    recover(three)
    assert "balancer" in (home / "moved/admin/env").read_text()
    assert "moved/users/shop/tls.key" in (home / "moved/users/shop/env").read_text()


def test_hosts_recover_removes_a_rotated_out_ca_from_an_outdated_config_folder(three):
    copy, dropped = copy_of(three), three.folder.authority.certificate
    three.folder.begin_rotation(Authority.new())
    del three.folder.authority
    three.folder.renew()
    three.folder.end_rotation()
    three.apply()
    three.folder = copy
    recover(three)
    assert dropped not in read_certificates(copy.admin / "ca.crt")


@pytest.mark.parametrize("ran_init", [False, True])
def test_hosts_recover_rebuilds_a_lost_config_folder_and_keeps_trusting_the_old_ca(three, ran_init):
    with (three.folder.home("b") / "pykvd.conf").open("a") as own:
        own.write(f"{KEEP}=3d\n")
    three.apply(f"{KEEP}=2d")
    before, three.steps = three.folder.files("b"), []
    shutil.rmtree(three.folder.path)
    if ran_init:
        three.folder.create("abc", "", Authority.new())
    said = recover(three)
    assert all(each in said for each in ("key of the CA", "root's password", "users"))
    three.apply()
    after = three.folder.files("b")
    assert {name for name in before if before[name] != after[name]} == {"ca.crt", "history"}
    assert after["ca.crt"].startswith(before["ca.crt"])
    assert three.did("restart") == ""
    three.folder.renew()
    three.folder.end_rotation()


def test_a_config_folder_rebuilt_from_the_hosts_has_all_their_backup_encryption_keys(three):
    first = (three.folder.admin / "backup.key").read_text()
    behind = deepcopy(three.hosts["c"])
    (three.folder.admin / "backup.key").write_text(KEY)
    three.apply(overwrite=True)
    three.hosts["c"] = behind
    recover(three, is_lost=True)
    assert backup_keys((three.folder.admin / "backup.key").read_text()) == [
        KEY,
        *backup_keys(first),
    ]


def test_hosts_recover_keeps_an_unreachable_host_in_the_rebuilt_config_folder(three):
    three.lose("c")
    assert "c: no route" in recover(three, is_lost=True)
    assert three.folder.hosts == ["a", "b", "c"]


@pytest.mark.parametrize("is_lost", [False, True])
def test_hosts_apply_on_a_cluster_deployed_by_release_0_5_0_restarts_no_member(
    three, home, is_lost
):
    released("0.5.0", home)
    old = three.folder = ClusterFolder(home / "pykvd-cluster", input, 1)
    for words in ("abc", ["--refresh"]):
        command = [sys.executable, "-m", "pykvctl", "init", *words]
        subprocess.run(command, cwd=home, env={}, check=True, capture_output=True)
        old.shared.write_bytes(old.shared.read_bytes() + b"etcd_name=x\r\nETCD_BACKUP_TO=b\r\n")
    for name in "abc":
        files = {each.name: each.read_bytes() for each in old.home(name).iterdir()}
        assert "history" not in files
        three.hosts[name] = Host("running", "first", *[old.settings(name)] * 2, files=files)
    if is_lost:
        recover(three, is_lost=True)
    three.apply()
    assert three.did("restart") == ""
    assert "history" in three.hosts["a"].files


def test_hosts_apply_refuses_to_drop_the_active_backup_encryption_key_without_overwrite(three):
    three.apply("ETCD_BACKUP_TO=/mnt/b")
    file = three.folder.admin / "backup.key"
    old = file.read_text()
    file.write_text(f"{KEY}\n# {old}")
    with pytest.raises(CommandError, match="lacks the key"):
        three.apply()
    for text, overwrite in ((f"{KEY}\n{old}", False), (KEY, False), (old, True)):
        file.write_text(text)
        three.apply(overwrite=overwrite)


def test_a_backup_key_that_is_saved_again_as_utf_16_is_still_the_same_key(three):
    three.apply("ETCD_BACKUP_TO=/mnt/b")
    file = three.folder.admin / "backup.key"
    text = file.read_text()
    file.write_text(text, "utf-16")
    three.apply()
    assert three.folder.settings("a")["backup.key"] == text


def test_a_comment_in_a_backup_key_ends_at_any_line_end():
    assert backup_keys("# new\ra\r# old\r\nb # c\n") == ["a", "b"]


def test_a_restore_killed_at_any_step_can_be_aborted_back_to_the_old_data(home):
    for model in killed_at_each_step(home, restore_latest):
        if model.folder.restoring.exists():
            abort(model)
        assert_as_before(model)


def test_restore_abort_undoes_two_unfinished_restores_even_if_a_host_is_down_at_the_time(three):
    almost_restore(three)
    almost_restore(three, "wrong too")
    three.lose("a")
    three.steps_left = 3
    with pytest.raises(Killed):
        abort(three)
    abort(three)
    three.hosts["a"].is_reachable = True
    assert_as_before(three)
    with pytest.raises(CommandError, match="no restore is unfinished"):
        abort(three)


def test_the_restore_confirmation_shows_the_data_that_will_be_replaced(three):
    asked = []
    restore_latest(three, asked.append)
    assert "7 keys at revision 0" in asked[0]


@pytest.mark.in_ci("CRASH")
@pytest.mark.parametrize("fault", ["CRASH", "HANG", "NOSPACE"])
def test_rerunning_a_killed_hosts_apply_rolls_back_the_host_that_a_bad_setting_broke(home, fault):
    def harm(model):
        with suppress(CommandError):
            model.apply(f"{fault}=1")

    for model in killed_at_each_step(home, harm):
        with pytest.raises(CommandError, match="b was rolled back"):
            model.apply()
        assert not any(fault in host.running_with for host in model.hosts.values())
        assert (len(model.health().healthy), model.fewest_healthy, model.alarms) == (3, 2, set())


def test_a_bad_setting_is_not_rolled_back_on_a_host_whose_restart_would_lose_quorum(three):
    three.meanwhile["restart"] = lambda: three.lose("c")
    with pytest.raises(CommandError, match="b keeps the change: its restart would lose quorum"):
        three.apply("NOSPACE=1")
    assert (three.did("put_back"), three.health().healthy) == ("", {"a", "b"})


def test_hosts_apply_restarts_all_members_despite_an_alarm_that_was_already_active(three):
    three.alarms.add(("NOSPACE", ord("a")))
    three.apply(f"{KEEP}=2d")
    assert three.did("restart") == "bca"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("ETCD_QUOTA_BACKEND_BYTES=8192", "would stop all writes"),
        ("ETCD_BACKUP_TO=~/b", "absolute path"),
        ("ETCD_BACKUP_TO=nas:/b", "mount"),
        ("ETCD_CLIENT_CRL_FILE=$HOME/b", "absolute path"),
        ("etcd_backup_keep=2d", f"write {KEEP}"),
        ("BACKUP_KEEP=2d", f"write {KEEP}"),
        ("aws_region=x", "write AWS_REGION"),
        ("A='b", "quote"),
        ("A=b\\", "backslash"),
    ],
)
def test_a_mistake_in_shared_conf_is_reported_with_its_line_and_restarts_nothing(
    three, line, cause
):
    number = three.folder.shared.read_text().count("\n") + 1
    with pytest.raises(CommandError, match=f"shared.conf, line {number}: .*{cause}"):
        three.apply(line)
    assert three.did("restart") == ""


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", ["shared.conf", "hosts/a/pykvd.conf"])
def test_settings_with_export_comments_crlf_and_other_encodings_are_applied(three, name, encoding):
    file, before = three.folder.path / name, three.folder.settings("a")
    typed = "export A=/b  # Bob's NAS\nB='x # y' # z\nC=x#y\nD= # none\nhttps_proxy=p"
    file.write_text(file.read_text() + typed, encoding, newline="\r\n")
    three.apply()
    new = {"A": "/b", "B": "x # y", "C": "x#y", "D": "", "https_proxy": "p"}
    assert three.hosts["a"].running_with == before | new


def test_a_shared_setting_overridden_by_a_hosts_config_gives_a_warning_with_the_line(three):
    assert three.folder.warnings() == []
    three.apply("ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:1")
    assert "a/pykvd.conf, line " in three.folder.warnings()[0]


def test_hosts_remove_lists_the_secret_files_that_remain_on_the_removed_host(three):
    remove_first(three)
    assert "backup.key" in "".join(three.said)
