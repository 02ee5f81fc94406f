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
def test_members_without_a_folder_are_named(three, warnings, words):
    warnings("remove", "c")
    assert warnings("apply", *words) == ""
    three.hosts["x"] = Host("running")
    three.voters |= {"c", "x"}
    returned, stranger = warnings("apply", *words).splitlines()
    assert f"`pykvctl hosts remove c --dir {three.folder.path}`" in returned
    assert "x is a member" in stranger
    assert f"`pykvctl member remove {ord('x'):x}`" in stranger


def test_unknown_members_are_named_when_their_votes_prevent_a_restart(three):
    three.hosts["x"] = Host()
    three.voters.add("x")
    with pytest.raises(CommandError, match=r"(?s)quorum would be lost.*x is a member"):
        three.apply("A=b")


@pytest.mark.parametrize("words", [[], ["--dry-run"], ["c"]])
def test_releases_that_differ_are_named(three, warnings, words):
    three.hosts["c"] = Host(release="second")
    assert "first on a, b; second on c" in warnings("apply", *words)
    three.apply()
    install(three)
    assert warnings("apply", *words) == ""


def test_differing_releases_are_named_even_if_installed_by_hand(three, warnings):
    for name, version in zip("abc", (b"0.9.0", b"0.10.0", b"0.10.0"), strict=True):
        three.hosts[name].files = three.hosts[name].files | {"version": version}
    assert "0.9.0 (first) on a; 0.10.0 (first) on b, c" in warnings("apply")


def test_a_renewal_names_users_without_a_folder(three, warnings):
    three.folder.add_user("shop")
    three.user_names += ["shop", "billing"]
    assert warnings("apply") == ""
    assert warnings("apply", "--renew").count("users of the cluster: billing.") == 1
    three.folder.renew()
    assert "billing" in warnings("apply", "--dry-run")
    assert "billing" in warnings("apply")
    three.folder.add_user("billing")
    assert warnings("apply", "--renew") == ""


def test_a_ca_rotation_names_users_without_a_folder_before_any_host_changes(three):
    three.user_names.append("billing")
    three.folder.begin_rotation(Authority.new())
    three.meanwhile["certify"] = lambda: three.warned.append("certified")
    three.apply()
    assert "billing" in three.warned[0]


def test_users_without_a_folder_are_named_afterwards_if_the_admin_certificate_was_rejected(three):
    def users(_):
        if not three.did("certify"):
            raise RequestError("Unavailable", "bad certificate")
        return ["billing"]

    three.users = users
    three.folder.renew()
    three.apply()
    assert "billing" in three.warned[0]


def test_a_host_that_was_not_reached_is_disabled_before_its_data_are_deleted(three, run_hosts):
    three.lose("c")
    out, _, status = run_hosts("remove", "c")
    assert status == 1
    assert out.index(b"systemctl disable --now") < out.index(b"delete")


def test_a_restore_names_the_endpoints_that_it_keeps(three, warnings):
    assert warnings("restore", "/archive", "--latest", "--yes") == ""
    (three.folder.admin / "env").write_text("export ETCDCTL_ENDPOINTS=https://balancer:2379\n")
    assert "keep https://balancer:2379" in warnings("restore", "/archive", "--latest", "--yes")
