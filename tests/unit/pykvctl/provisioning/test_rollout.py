"""`pykvctl hosts`: the order of its steps, where it stops, and repeating it after a kill."""

import pytest

from pykvctl.errors import CommandError
from tests.unit.pykvctl.provisioning.model import Host, Model
from tests.unit.pykvctl.provisioning.operator import (
    KEEP,
    install,
    killed_at_each_step,
    remove_first,
    restore_latest,
)

pytestmark = pytest.mark.slow


def test_hosts_apply_restarts_only_members_with_changed_settings_and_the_leader_last(three):
    three.apply("# a comment")
    three.folder.renew()
    three.apply()
    assert three.did("restart") == ""
    three.apply(f"{KEEP}=2d\nAWS_SECRET_ACCESS_KEY=sesame")
    assert three.did("restart") == "bca"
    assert {f"a: {KEEP}: (not set) -> 2d", "a: AWS_SECRET_ACCESS_KEY differs"} <= set(three.said)
    with (three.folder.home("c") / "pykvd.conf").open("a") as own:
        own.write(f"{KEEP}=3d\n")
    three.apply()
    assert three.did("restart") == "bcac"


def test_a_dry_run_performs_only_check_steps_on_the_hosts(three):
    three.folder.hold_level(is_held=True)
    three.rollout().apply("abc", dry_run=True)
    assert {step for _, step in three.steps} == {"check"}


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("ETCD_BACKUP_KEPP=2d", f"did you mean {KEEP}"),
        ("A: b", r"shared.conf, line \d+: expected NAME=VALUE"),
        ("ETCD_FORCE_NEW_CLUSTER=true", "would expel"),
        ("ETCD_DATA_DIR=/srv", "would lose its data"),
    ],
)
def test_hosts_apply_with_an_invalid_setting_fails_before_touching_any_host(three, line, text):
    with pytest.raises(CommandError, match=text):
        three.apply(line)
    assert three.steps == []


def test_a_leftover_force_new_cluster_flag_on_a_host_never_takes_effect(three):
    three.hosts["b"].present["ETCD_FORCE_NEW_CLUSTER"] = "true"
    own = three.folder.home("b") / "pykvd.conf"
    before = own.read_text()
    own.write_text(f"{before}ETCD_FORCE_NEW_CLUSTER=true\n")
    for command in (Model.apply, install):
        with pytest.raises(CommandError, match="would expel"):
            command(three)
    assert three.did("restart") == ""
    own.write_text(before)
    three.apply(overwrite=True)
    assert "ETCD_FORCE_NEW_CLUSTER" not in three.hosts["b"].running_with


@pytest.mark.parametrize("fault", ["CRASH", "HANG"])
def test_hosts_apply_rolls_back_a_setting_that_breaks_the_first_host_and_spares_the_rest(
    home, fault
):
    five = Model(home, "abcde")
    for _ in range(2):
        with pytest.raises(CommandError, match="b is not healthy"):
            five.apply(f"{fault}=1")
    assert five.did("restart") == five.did("put_back") == "bb"
    five.apply(f"{fault}=")
    assert (five.fewest_healthy, len(five.health().healthy)) == (4, 5)


def test_with_one_of_three_hosts_dead_the_others_get_certificates_but_no_restart(three):
    three.lose("b")
    three.folder.renew()
    with pytest.raises(CommandError, match=r"(?s)quorum would be lost.*b: no answer"):
        three.apply(f"{KEEP}=2d")
    assert three.did("restart") == ""
    for name in "ac":
        assert three.hosts[name].certificate == three.folder.files(name)["tls.crt"]


def test_hosts_apply_refuses_to_restart_a_just_started_member_needed_for_quorum(three):
    three.lose("c")
    three.hosts["b"].service = "start"
    three.meanwhile["certify"] = lambda: setattr(three.hosts["b"], "service", "running")
    with pytest.raises(CommandError, match="quorum would be lost"):
        three.apply(f"{KEEP}=2d")
    assert three.did("restart") == ""


def test_with_one_of_five_hosts_dead_the_other_four_restart(home):
    five = Model(home, "abcde")
    five.lose("b")
    assert five.apply(f"{KEEP}=2d").skipped == ["b"]
    assert five.did("restart") == "cdea"


#: For clusters of each size, the most dead hosts beside which a command goes on.
MOST_DEAD = {
    install: {2: 0, 3: 0, 4: 0, 5: 1, 6: 1},
    remove_first: {2: 0, 3: 0, 4: 1, 5: 1, 6: 2},
    restore_latest: {2: 0, 3: 1, 4: 1, 5: 2, 6: 2},
}


@pytest.mark.parametrize("size", range(2, 7))
@pytest.mark.parametrize("command", MOST_DEAD)
def test_each_hosts_command_is_refused_without_restarts_if_too_few_members_are_up(
    home, command, size
):
    def cluster(dead):
        model = Model(home / str(dead), "abcdef"[:size])
        for name in "bcdef"[:dead]:
            model.lose(name)
        return model

    command(cluster(MOST_DEAD[command][size]))
    too_few = cluster(MOST_DEAD[command][size] + 1)
    before = too_few.health()
    with pytest.raises(CommandError, match=r"quorum would be lost|needs most hosts"):
        command(too_few)
    assert (too_few.health(), too_few.did("restart")) == (before, "")


def test_a_manual_config_edit_on_a_host_blocks_the_rollout_unless_overwrite_is_given(three):
    three.hosts["b"].present[KEEP] = "9d"
    for command in (Model.apply, install, restore_latest):
        with pytest.raises(CommandError, match=f"b: {KEEP}"):
            command(three)
    three.rollout().remove("c")
    assert three.hosts["b"].present[KEEP] == "9d"
    three.apply(overwrite=True)
    assert KEEP not in three.hosts["b"].present


def test_a_manual_config_edit_on_a_host_during_the_build_aborts_the_install(three):
    host = three.hosts["b"]
    three.meanwhile["build"] = lambda: setattr(host, "present", host.present | {KEEP: "9d"})
    with pytest.raises(CommandError, match=f"b: {KEEP}"):
        install(three)
    assert host.present[KEEP] == "9d"


def test_hosts_apply_accepts_a_manual_edit_on_a_host_if_the_local_config_has_it_too(three):
    three.hosts["b"].present[KEEP] = "9d"
    three.apply(f"{KEEP}=9d")
    assert three.hosts["b"].running_with[KEEP] == "9d"


def test_applying_require_auth_is_refused_while_the_cluster_has_auth_disabled(three):
    three.is_auth_on = False
    three.apply("ETCD_REQUIRE_AUTH=false")
    with pytest.raises(CommandError, match="lock the applications out"):
        three.apply("ETCD_REQUIRE_AUTH=true")


def test_rerunning_a_killed_hosts_apply_completes_the_settings_change(home):
    for model in killed_at_each_step(home, lambda model: model.apply(f"{KEEP}=2d")):
        model.apply()
        assert {host.running_with.get(KEEP) for host in model.hosts.values()} == {"2d"}
        assert model.fewest_healthy == 2


def test_rerunning_a_killed_upgrade_completes_it_with_the_feature_level_pinned(home):
    for model in killed_at_each_step(home, install):
        install(model)
        for host in model.hosts.values():
            assert (host.release, host.running_with["ETCD_HOLD_LEVEL"]) == ("second", "true")
        assert model.fewest_healthy == 2


def test_hosts_install_adds_the_tracing_extra_if_tracing_is_enabled(three):
    install(three)
    three.apply("ETCD_ENABLE_DISTRIBUTED_TRACING=true")
    install(three)
    assert three.built == {"second": "[backup]", "second-tracing": "[backup,tracing]"}
    assert {host.release for host in three.hosts.values()} == {"second-tracing"}


def test_replacement_hosts_stay_stopped_after_install_until_a_backup_is_restored(three):
    three.hosts = {name: Host(release="") for name in "abc"}
    install(three)
    assert three.did("restart") == ""
    restore_latest(three)
    assert len({host.data for host in three.hosts.values()} - {"empty"}) == 1


def test_rerunning_a_killed_restore_completes_it_and_keeps_writes_made_since(home):
    for model in killed_at_each_step(home, restore_latest):
        serving = [x for x in model.hosts.values() if x.service == "running" and x.data != "old"]
        for host in serving:
            host.data = "written since"
        restore_latest(model)
        (data,) = {host.data for host in model.hosts.values()}
        assert data == "written since" if serving else data not in {"old", "empty", ""}
        assert len(model.health().healthy) == 3
        assert not model.folder.restoring.exists()


def test_a_restore_asks_before_it_stops_a_member(three):
    def refuse(_):
        raise CommandError("no")

    with pytest.raises(CommandError, match=r"^no$"):
        restore_latest(three, refuse)
    assert three.fewest_healthy == 3
    assert not three.folder.restoring.exists()


def test_restore_needs_a_majority_of_hosts_and_a_later_apply_updates_the_missing_hosts(three):
    three.lose("a")
    three.lose("b")
    with pytest.raises(CommandError, match="needs most hosts"):
        restore_latest(three)
    three.hosts["b"].is_reachable = True
    restore_latest(three)
    three.hosts["a"].is_reachable = True
    three.apply()
    assert three.hosts["a"].data == three.hosts["b"].data != "old"


def test_rerunning_a_killed_hosts_remove_completes_the_removal(home):
    for model in killed_at_each_step(home, lambda model: model.rollout().remove("c")):
        model.rollout().remove("c")
        assert sorted(model.voters) == model.folder.hosts == ["a", "b"]
        assert (model.hosts["c"].service, model.did("restart")) == ("dead", "")
        assert model.hosts["b"].present["ETCD_JOIN"] == "https://a:2380,https://b:2380"


def test_with_one_of_three_hosts_dead_only_the_dead_host_can_be_removed(three):
    three.lose("c")
    with pytest.raises(CommandError, match="quorum would be lost without b"):
        three.rollout().remove("b")
    three.rollout().remove("c")
    assert sorted(three.voters) == three.folder.hosts == ["a", "b"]
