"""Whom a cluster lets in by --join: newcomers while auth is on, and removed members."""

import shutil
from contextlib import ExitStack

import pytest

import pykvd
from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority


class Members:
    """Embedded members by name, each with a lasting directory and peer URL."""

    def __init__(self, home, stack):
        self.home = home
        self._stack = stack
        self._ports = {}

    def url(self, name, scheme="http"):
        return f"{scheme}://127.0.0.1:{self._ports.setdefault(name, free_port())}"

    def start(self, name, *, scheme="http", timeout=60, **options):
        url = self.url(name, scheme)
        config = pykvd.Config(
            name=name,
            listen_peer_urls=url,
            initial_advertise_peer_urls=url,
            heartbeat_interval=50,
            election_timeout=500,
            stabilization_time="50ms",
            bcrypt_cost=4,
            unsafe_no_fsync=True,
            **options,
        )
        server = pykvd.serve(config, data_dir=self.home / name, port=None, timeout=timeout)
        return self._stack.enter_context(server)


@pytest.fixture
def members(tmp_path):
    with ExitStack() as stack:
        yield Members(tmp_path, stack)


def enable_auth(server):
    with server.client() as client:
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()


def ids(server, **login):
    with pykvd.Client(transport=server.transport(), **login) as client:
        return {each.name: each.id for each in client.cluster.members()}


def test_with_auth_a_member_without_join_admits_no_newcomer_until_it_has_that_flag(members):
    first = members.start("a")
    enable_auth(first)

    def is_refused():
        with pytest.raises(TimeoutError) as error:
            members.start("b", join=members.url("a"), timeout=1)
        return "auth is on, so this member admits newcomers only" in str(error.value)

    wait_until(is_refused, "the refusal")
    assert list(ids(first, user="root", password="secret")) == ["a"]
    first.close()
    first = members.start("a", join=members.url("a"))
    members.start("b", join=members.url("a"))
    assert sorted(ids(first, user="root", password="secret")) == ["a", "b"]


def test_with_auth_a_member_that_checks_peer_certificates_admits_a_newcomer(members, tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("peer")
    secure = {"scheme": "https", "peer_trusted_ca_file": str(authority.file)}
    secure |= {"peer_cert_file": str(pair.cert), "peer_key_file": str(pair.key)}
    first = members.start("a", **secure)
    enable_auth(first)
    members.start("b", join=members.url("a", "https"), **secure)
    assert sorted(ids(first, user="root", password="secret")) == ["a", "b"]


@pytest.mark.parametrize("cause", ["removed", "remove_dead_after", "leave_on_stop", "replaced"])
def test_a_member_that_lost_its_place_while_stopped_rejoins_unless_it_was_removed(members, cause):
    first, join = members.start("a"), members.url("a")
    members.start("b", join=join)
    members.start("c", join=join).close()
    old, directory = ids(first)["c"], members.home / "c"
    if cause == "replaced":
        directory.rename(members.home / "shelf")
        members.start("c", join=join).close()
        shutil.rmtree(directory)
        (members.home / "shelf").rename(directory)
    else:
        with first.client() as client:
            client.cluster.remove(old)

    def stays_out():
        with pytest.raises(TimeoutError) as error:
            members.start("c", join=join, timeout=1)
        return "member/left" in str(error.value)

    if cause == "removed":
        wait_until(stays_out, "the reason")
        assert sorted(ids(first)) == ["a", "b"]
        (directory / "member" / "left").unlink()
    options = {"remove_dead_after": "1h", "leave_on_stop": True}
    members.start("c", join=join, **{cause: options[cause]} if cause in options else {})
    assert ids(first)["c"] != old
