"""Arguments that do not go together, and members that can be asked only through a peer."""

from unittest.mock import Mock

import pytest

from pykvctl.commands import cluster_health, endpoint
from pykvctl.connection import remote
from pykvctl.connection.endpoints import parse_endpoints
from pykvctl.errors import RequestError
from pykvd.common.etcd.methods import DEFRAGMENT
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import MembersResponse
from tests.unit.pykvctl.invoking import cli

TOO_LONG, RANGE = "--ttl=9000000001", "--ttl must be between"
INTO = "backup restore archive --latest --into=unix://nowhere:1"
OF_A_MEMBER = "--data-dir=d --wal-dir=w --replace --exact --bump-revision=1 --later-auth"


@pytest.mark.parametrize(
    ("line", "text"),
    [
        *((f"{words} {TOO_LONG}", RANGE) for words in ("put k v", "increment k", "set k v")),
        *((f"{words} --ttl=-1", RANGE) for words in ("put k v", "increment k")),
        ("put k v --ttl=5 --lease=1", "--ttl cannot be given with"),
        ("put k v --ttl=5 --ignore-lease", "--ttl cannot be given with"),
        ("increment", "needs one argument"),
        ("increment k 5", "needs one argument"),
        (INTO, "--into goes with"),
        *((f"{INTO} --prefix=p {flag}", "--into goes with") for flag in OF_A_MEMBER.split()),
    ],
)
def test_conflicting_arguments_exit_with_128_and_write_nothing(tmp_path, monkeypatch, line, text):
    monkeypatch.chdir(tmp_path)
    out, err, status = cli("--endpoints=unix://nowhere:1", *line.split())
    assert (out, text in err, status, list(tmp_path.iterdir())) == ("", True, 128, [])


REMOTE = parse_endpoints(["unix:///app/daemon/socket"])[0]._replace(address="", remote=7)


def test_defragmenting_a_member_reachable_only_through_a_peer_is_refused():
    client = Mock()
    with pytest.raises(RequestError, match="run this command on its host"):
        remote.ask(client, REMOTE, DEFRAGMENT, rpc.DefragmentRequest(), 1)
    assert client.mock_calls == []


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (RequestError("PermissionDenied", "denied"), "cannot ask its peer"),
        (MembersResponse(members=[{"member": {"ID": 8}, "status": {"leader": 8}}]), "removed"),
        (MembersResponse(members=[{"member": {"ID": 7}, "error": "silent"}]), "silent"),
        (MembersResponse(members=[{"member": {"ID": 7}}]), "no leader"),
    ],
)
def test_a_health_check_relayed_through_a_healthy_peer_fails_if_the_target_is_unhealthy(
    answer, text
):
    with pytest.raises(RequestError, match=text) as raised:
        remote.check_remote(Mock(unary=Mock(side_effect=[answer])), REMOTE, 1)
    assert raised.value.code == "Unavailable"


def test_health_commands_relayed_through_a_peer_report_the_target_members_state():
    client = Mock(**{"unary.return_value": MembersResponse(members=[{"member": {"ID": 7}}])})
    session = Mock(client=client, full_timeout_s=1)
    assert cluster_health._ask(session, REMOTE) == ("", False)
    assert "no leader" in endpoint._check(client, REMOTE, 1).error
