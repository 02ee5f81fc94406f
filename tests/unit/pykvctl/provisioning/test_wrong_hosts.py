"""Hosts that do not belong in a folder: of another cluster, mistyped, or named twice."""

import re
import shutil
import subprocess

import pytest

from pykvctl.errors import CommandError
from pykvctl.provisioning import recovering
from pykvctl.provisioning.authority import Authority
from pykvctl.provisioning.disk import packaged
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.health import Health
from pykvctl.provisioning.hosts import shared_settings
from tests.harness.files import contents
from tests.unit.pykvctl.provisioning.model import Host, Killed, Model
from tests.unit.pykvctl.provisioning.operator import install, restore_latest

pytestmark = pytest.mark.slow

DATA = "/var/lib/pykvd/default.etcd"
EXPECT = "ETCD_BOOTSTRAP_EXPECT"


def add_foreign(model, *, shares_ca=False):
    """Add the host `t`, whose test cluster has a longer history than the model's."""
    other = Model(model.folder.path.with_name("test"), "t")
    for days in range(1, 9):
        other.apply(f"ETCD_BACKUP_KEEP={days}d")
    host = model.hosts["t"] = other.hosts["t"]
    host.cluster = 2
    if shares_ca:
        host.files["ca.crt"] = model.folder.files("a")["ca.crt"]
    model.folder.add_hosts("t")


def refusal(command, *words):
    with pytest.raises(CommandError) as raised:
        command(*words)
    return str(raised.value)


def init_again(model):
    shutil.rmtree(model.folder.path)
    model.folder.create("abc", shared_settings(""), Authority.new())


@pytest.mark.parametrize("shares_ca", [False, True])
@pytest.mark.parametrize("hosts", ["abct", "t"])
def test_a_host_of_another_cluster_is_advised_to_stop_and_to_move_its_data(three, hosts, shares_ca):
    add_foreign(three, shares_ca=shares_ca)
    text = refusal(three.rollout().apply, hosts)
    assert all(each in text for each in ("systemctl disable --now", "/etc/pykvd", DATA))
    assert re.findall("hosts recover [^`]*", text) == ["hosts recover t --dir NEW"]
    assert three.steps == []


def test_hosts_whose_folder_was_lost_are_only_advised_to_recover_into_a_new_folder(three):
    init_again(three)
    text = refusal(three.apply)
    assert re.findall("`(.*?)`", text) == ["pykvctl hosts recover a --dir NEW"]
    assert "move" not in text


def test_a_folder_without_history_is_stale_if_it_has_the_hosts_ca_and_backup_key(three):
    (three.folder.admin / "history").unlink()
    three.folder.shared.write_text(f"{three.folder.shared.read_text()}A=b\n")
    text = refusal(three.apply)
    assert f"recover a --dir {three.folder.path}`" in text
    assert "move" not in text


@pytest.mark.parametrize("shared", ["", "ca.crt", "ca.crt backup.key"])
def test_install_script_advises_recovering_in_place_only_with_proof(three, home, shared):
    given, etc = three.folder.home("a"), home / "etc/pykvd"
    script = packaged("install.sh").decode().replace(" /etc/", f" {home}/etc/")
    (given / "install.sh").write_text(script.replace("$(id -u)", "0"))
    shutil.copytree(Model(home / "test", "t").folder.home("t"), etc)
    for name in shared.split():
        shutil.copy(given / name, etc)
    command = ["sh", given / "install.sh", "check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    has_proof = "backup.key" in shared
    assert (done.returncode, "update this one" in done.stderr) == (1, has_proof)
    for advice in ("--dir NEW", "systemctl disable --now", "ETCD_DATA_DIR"):
        assert (advice in done.stderr) != has_proof


def test_an_added_host_that_answers_as_another_cluster_is_stopped_at_every_run(three):
    three.folder.add_hosts("t")
    host = three.hosts["t"] = Host("running", data="test", cluster=2)
    for _ in range(2):
        assert re.match(f"t answers as another cluster.*{DATA}", refusal(three.apply))
        assert (host.service, host.data, three.health().healthy) == ("dead", "test", set("abc"))


@pytest.mark.parametrize("new", ["c", "abc"])
def test_hosts_with_the_clusters_data_but_without_its_settings_are_adopted(three, new):
    three.hosts |= {name: Host("running", data="old") for name in new}
    three.apply()
    assert three.health().healthy == set("abc")


def test_running_members_with_their_data_elsewhere_are_not_restarted_as_unused(three):
    three.hosts = {name: Host("running") for name in "abc"}
    three.voters = set()
    assert "quorum would be lost" in refusal(three.apply)
    assert three.did("restart") == ""


@pytest.mark.parametrize("named", ["abct", "ta"])
def test_hosts_recover_ignores_a_host_of_another_cluster(three, named):
    add_foreign(three)
    secrets = [three.folder.admin / name for name in ("ca.crt", "ca.key", "backup.key")]
    before = [each.read_bytes() for each in secrets]
    recovering.recover(three.folder, three, named, three.said.append)
    assert ([each.read_bytes() for each in secrets], three.folder.hosts) == (before, [*"abc"])
    assert "Ignoring t" in "".join(three.said)


def test_hosts_recover_takes_a_host_of_another_cluster_only_into_an_empty_folder(three, home):
    add_foreign(three)
    before = contents(three.folder.path)
    assert "--dir NEW" in refusal(recovering.recover, three.folder, three, "t", str)
    assert contents(three.folder.path) == before
    new = ClusterFolder(home / "new", input, 1)
    recovering.recover(new, three, "t", str)
    assert new.hosts == ["t"]


@pytest.fixture
def mistyped(three):
    """A new cluster whose members wait for `c`, which does not exist."""

    def restart(host, _):
        host.service, host.running_with = "running", dict(host.present)
        up = {name: x for name, x in three.hosts.items() if x.service == "running"}
        is_current = all("//c:" not in x.running_with["ETCD_JOIN"] for x in up.values())
        if is_current and len(up) >= int(three.hosts["a"].running_with[EXPECT]):
            three.voters = set(up)

    three.hosts = {name: Host() for name in "abcd"}
    three.voters, three._restart = set(), restart
    three.lose("c")
    text = refusal(three.apply)
    assert text.startswith("no cluster has formed without c\n")
    assert "hosts remove c" in text
    return three


@pytest.mark.parametrize("added", ["", "d"])
def test_a_host_that_was_mistyped_at_init_is_dropped_and_the_others_form_a_cluster(
    mistyped, run_hosts, added
):
    assert run_hosts("remove", "c")[2] == 0
    mistyped.folder.add_hosts(added)
    mistyped.apply()
    assert mistyped.health().healthy == {"a", "b", *added}
    assert mistyped.hosts["a"].running_with[EXPECT] == str(2 + len(added))


def test_a_mistyped_host_is_dropped_before_pykvd_is_installed(mistyped, run_hosts):
    mistyped.hosts |= {name: Host(release="") for name in "ab"}
    assert run_hosts("remove", "c")[2] == 0
    assert mistyped.folder.hosts == ["a", "b"]


def test_stopped_members_that_a_command_does_not_name_are_not_called_mistyped(three):
    for host in three.hosts.values():
        host.service = "dead"
    three.folder.add_hosts("d")
    three.hosts["d"] = Host()
    three._restart = lambda *_: None
    text = refusal(three.rollout().apply, "d")
    assert text.startswith("d is not healthy")
    assert "a: no answer" in text
    assert "hosts remove" not in text


def test_a_mistyped_name_that_leads_to_another_clusters_host_is_dropped_untouched(mistyped, home):
    host = mistyped.hosts["c"] = Model(home / "test", "c").hosts["c"]
    mistyped.hosts["a"].service = "start"
    mistyped.rollout().remove("c")
    assert (mistyped.folder.hosts, host.service, host.data) == (["a", "b"], "running", "old")


@pytest.mark.parametrize("doubt", ["silent", "data", "set aside", "its own data"])
def test_no_host_is_dropped_without_a_quorum_if_a_cluster_may_have_formed(mistyped, doubt):
    other = mistyped.hosts["b"]
    other.is_reachable = doubt != "silent"
    other.data = "old" if doubt == "data" else ""
    other.aside = {"1": "old"} if doubt == "set aside" else {}
    if doubt == "its own data":
        mistyped.hosts["c"] = Host(data="old", files=mistyped.folder.files("c"))
    assert "quorum would be lost" in refusal(mistyped.rollout().remove, "c")
    assert mistyped.folder.hosts == ["a", "b", "c"]


def test_a_cluster_that_has_shrunk_keeps_its_bootstrap_expect(three):
    three.rollout().remove("c")
    three.apply()
    assert three.folder.settings("a")[EXPECT] == "3"


def test_a_second_name_is_refused_and_then_dropped_without_touching_the_member(three):
    three.folder.add_hosts("x")
    machine = three.hosts["x"] = three.hosts["b"]
    for command in (Model.apply, install, restore_latest):
        assert "`pykvctl hosts remove x " in refusal(command, three)
    assert three.steps == []
    three.lose("c")
    for _ in range(2):
        three.rollout().remove("x")
        assert (three.folder.hosts, three.voters) == ([*"abc"], {*"abc"})
        assert (machine.service, machine.data) == ("running", "old")


def test_a_second_name_is_refused_also_if_a_command_names_it_alone(three):
    three.folder.add_hosts("x")
    three.hosts["x"] = three.hosts["b"]
    assert "`pykvctl hosts remove x " in refusal(three.rollout().apply, "x")


@pytest.mark.parametrize("named", ["abcx", "x"])
def test_a_machine_that_has_moved_to_a_new_address_is_no_second_name(three, named):
    three.folder.add_hosts("x")
    machine = three.hosts["x"] = three.hosts["b"]
    three.hosts["b"] = Host(is_reachable=False)
    three.voters = {*"acx"}
    three.rollout().apply(named)
    assert machine.running_with["ETCD_NAME"] == three.folder.settings("x")["ETCD_NAME"]


def test_machines_that_have_swapped_their_addresses_are_no_second_names(three):
    three.hosts["b"], three.hosts["c"] = three.hosts["c"], three.hosts["b"]
    three.apply()
    assert three.hosts["b"].running_with["ETCD_NAME"] == three.folder.settings("b")["ETCD_NAME"]


def test_swapped_machines_can_be_applied_one_after_the_other(three):
    three.hosts["b"], three.hosts["c"] = three.hosts["c"], three.hosts["b"]
    for host in "bc":
        three.rollout().apply(host)
        assert three.hosts[host].running_with["ETCD_NAME"] == host


def test_a_half_applied_swap_is_finished_once_ssh_reaches_the_applied_machine(three):
    """Until then the other machine looks like a second name of the applied one."""
    three.hosts["b"], three.hosts["c"] = three.hosts["c"], three.hosts["b"]
    three.rollout().apply("b")
    three.hosts["b"].is_reachable = False
    assert "once ssh reaches both" in refusal(three.rollout().apply, "c")
    three.hosts["b"].is_reachable = True
    three.rollout().apply("c")
    assert three.hosts["c"].running_with["ETCD_NAME"] == "c"


def test_a_name_to_which_a_machine_may_have_moved_is_dropped_only_after_the_old_name(three):
    three.folder.add_hosts("x")
    machine = three.hosts["x"] = three.hosts["b"]
    three.hosts["b"] = Host(is_reachable=False)
    advice = "once ssh reaches both. If no machine is at b any more, .*`pykvctl hosts remove b "
    assert re.search(advice, refusal(three.rollout().remove, "x"))
    assert (three.folder.hosts, machine.service, machine.data) == ([*"abcx"], "running", "old")
    for host in "bx":
        three.rollout().remove(host)
    assert (three.folder.hosts, machine.service == "running") == ([*"ac"], False)


def test_the_removal_of_a_machine_in_a_half_applied_swap_stops_it_once_ssh_reaches_both(three):
    three.hosts["b"], three.hosts["c"] = three.hosts["c"], three.hosts["b"]
    three.rollout().apply("b")
    health = three.health()
    three.health = lambda: health
    three.hosts["b"].is_reachable = False
    assert "once ssh reaches both" in refusal(three.rollout().remove, "c")
    assert three.folder.hosts == [*"abc"]
    del three.health
    three.hosts["b"].is_reachable = True
    three.rollout().remove("c")
    assert (three.folder.hosts, three.hosts["c"].service == "running") == ([*"ab"], False)


@pytest.mark.parametrize("is_partner_reachable", [True, False])
def test_a_swapped_machine_is_not_dropped_without_a_quorum(three, is_partner_reachable):
    three.hosts["b"], three.hosts["c"] = three.hosts["c"], three.hosts["b"]
    three.hosts["b"].is_reachable = is_partner_reachable
    three.health = lambda: Health(frozenset(), dict.fromkeys("abc", "no answer"))
    reason = "quorum would be lost" if is_partner_reachable else "once ssh reaches both"
    assert reason in refusal(three.rollout().remove, "c")
    assert three.folder.hosts == [*"abc"]


def test_a_second_name_is_known_while_only_the_member_answers_at_the_first(three):
    three.folder.add_hosts("x")
    machine = three.hosts["x"] = three.hosts["b"]
    health = three.health()
    three.health = lambda: health
    three.hosts["b"] = Host(is_reachable=False)
    assert re.search("`pykvctl hosts remove x .*once ssh reaches both", refusal(three.apply))
    assert "once ssh reaches both" in refusal(three.rollout().remove, "x")
    assert (three.folder.hosts, machine.service) == ([*"abcx"], "running")


def test_a_dead_member_whose_name_now_leads_to_another_member_is_removed_alone(three):
    three.hosts["c"] = three.hosts["b"]
    three.rollout().remove("c")
    assert (three.voters, three.hosts["b"].service) == ({"a", "b"}, "running")


def test_a_second_name_at_which_the_member_answers_is_dropped_alone(three):
    three.folder.add_hosts("x")
    three.hosts["x"] = three.hosts["b"]
    health = three.health()
    three.health = lambda: health._replace(ids=health.ids | {"x": health.ids["b"]})
    three.rollout().remove("x")
    assert (three.folder.hosts, three.voters) == ([*"abc"], {*"abc"})


def test_a_member_is_removed_although_ssh_to_its_host_hangs(three):
    def inspect(name, *more, real=three.inspect):
        if name == "c":
            raise Killed
        return real(name, *more)

    three.inspect = inspect
    with pytest.raises(Killed):
        three.rollout().remove("c")
    assert three.voters == {"a", "b"}


def test_a_removal_waits_for_a_dead_host_only_once(three):
    def inspect(name, *more, real=three.inspect):
        asked.append(name)
        return real(name, *more)

    asked = []
    three.lose("c")
    three.inspect = inspect
    three.rollout().remove("c")
    assert (asked.count("c"), three.folder.hosts) == (1, ["a", "b"])


def test_hosts_that_the_folder_gives_one_name_are_no_second_names(three):
    for name in "ab":
        with (three.folder.home(name) / "pykvd.conf").open("a") as own:
            own.write("ETCD_NAME=default\n")
    three.apply()
    assert not three.apply().skipped
