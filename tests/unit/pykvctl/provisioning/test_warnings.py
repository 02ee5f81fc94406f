"""What `pykvctl hosts` says of a cluster that has more than its folder knows."""

import pytest

from pykvctl.errors import CommandError, RequestError
from pykvctl.provisioning.authority import Authority
from tests.unit.pykvctl.provisioning.model import Host
from tests.unit.pykvctl.provisioning.operator import install

pytestmark = pytest.mark.slow


@pytest.fixture
def warnings(run_hosts):
    def succeed(*words):
        _, err, status = run_hosts(*words)
        assert status == 0, err
        return err.decode()

    return succeed


@pytest.mark.parametrize("words", [[], ["--dry-run"], ["a"]])
def test_hosts_apply_warns_of_cluster_members_missing_from_the_local_config(three, warnings, words):
    warnings("remove", "c")
    assert warnings("apply", *words) == ""
    three.hosts["x"] = Host("running")
    three.voters |= {"c", "x"}
    returned, stranger = warnings("apply", *words).splitlines()
    assert f"`pykvctl hosts remove c --dir {three.folder.path}`" in returned
    assert "x is a member" in stranger
    assert f"`pykvctl member remove {ord('x'):x}`" in stranger


def test_a_quorum_loss_error_lists_members_missing_from_the_local_config(three):
    three.hosts["x"] = Host()
    three.voters.add("x")
    with pytest.raises(CommandError, match=r"(?s)quorum would be lost.*x is a member"):
        three.apply("A=b")


@pytest.mark.parametrize("words", [[], ["--dry-run"], ["c"]])
def test_hosts_apply_warns_if_hosts_run_different_releases(three, warnings, words):
    three.hosts["c"] = Host(release="second")
    assert "first on a, b; second on c" in warnings("apply", *words)
    three.apply()
    install(three)
    assert warnings("apply", *words) == ""


def test_hosts_apply_warns_of_different_versions_even_if_installed_by_hand(three, warnings):
    for name, version in zip("abc", (b"0.9.0", b"0.10.0", b"0.10.0"), strict=True):
        three.hosts[name].files = three.hosts[name].files | {"version": version}
    assert "0.9.0 (first) on a; 0.10.0 (first) on b, c" in warnings("apply")


def test_certificate_renewal_warns_of_cluster_users_without_local_certificate_files(
    three, warnings
):
    three.folder.add_user("shop")
    three.user_names += ["shop", "billing"]
    assert warnings("apply") == ""
    assert warnings("apply", "--renew").count("users of the cluster: billing.") == 1
    three.folder.renew()
    assert "billing" in warnings("apply", "--dry-run")
    assert "billing" in warnings("apply")
    three.folder.add_user("billing")
    assert warnings("apply", "--renew") == ""


def test_ca_rotation_warns_of_users_without_local_certificates_before_changing_any_host(three):
    three.user_names.append("billing")
    three.folder.begin_rotation(Authority.new())
    three.meanwhile["certify"] = lambda: three.warned.append("certified")
    three.apply()
    assert "billing" in three.warned[0]


def test_hosts_apply_warns_of_users_lacking_certificates_even_if_its_first_user_list_failed(three):
    def users(_):
        if not three.did("certify"):
            raise RequestError("Unavailable", "bad certificate")
        return ["billing"]

    three.users = users
    three.folder.renew()
    three.apply()
    assert "billing" in three.warned[0]


def test_removing_an_unreachable_host_advises_disabling_its_service_before_deleting_data(
    three, run_hosts
):
    three.lose("c")
    out, _, status = run_hosts("remove", "c")
    assert status == 1
    assert out.index(b"systemctl disable --now") < out.index(b"delete")


def test_hosts_restore_warns_that_custom_client_endpoints_are_kept(three, warnings):
    assert warnings("restore", "/archive", "--latest", "--yes") == ""
    (three.folder.admin / "env").write_text("export ETCDCTL_ENDPOINTS=https://balancer:2379\n")
    assert "keep https://balancer:2379" in warnings("restore", "/archive", "--latest", "--yes")


def test_an_interrupted_restore_says_in_one_line_how_to_finish(three, run_hosts):
    def interrupted(*words):
        def interrupt():
            three.meanwhile.clear()
            raise KeyboardInterrupt

        three.meanwhile["restart"] = interrupt
        _, err, status = run_hosts("restore", "--yes", *words)
        assert (status, err.count(b"\n")) == (130, 1)
        return err.decode()

    assert "to finish, repeat the command" in interrupted("/archive", "--latest")
    assert run_hosts("restore", "--yes", "/archive", "--latest")[2] == 0
    interrupted("/other", "--latest")
    assert "to finish, run `pykvctl hosts apply " in interrupted("--abort")
    assert run_hosts("apply")[2] == 0
    assert three.health().healthy == set("abc")


def test_a_restore_that_is_interrupted_before_it_begins_does_not_ask_to_be_finished(
    three, run_hosts
):
    def interrupt():
        raise KeyboardInterrupt

    three.meanwhile["prepare_archive"] = interrupt
    _, err, status = run_hosts("restore", "/archive", "--latest")
    assert (status, err) == (130, b"")
