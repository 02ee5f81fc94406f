"""The addresses in the command that `member add` prints."""

import shlex

import pytest

from pykvctl.tasks.start_command import start_flags, uses_tls
from pykvd import Config
from pykvd.pb import rpc_pb2 as rpc


def added(peer_url, old_client_url, old_peer_url="http://localhost:2380"):
    old = rpc.Member(ID=1, name="old", peerURLs=[old_peer_url], clientURLs=[old_client_url])
    new = rpc.Member(ID=2, peerURLs=peer_url.split(","))
    return rpc.MemberAddResponse(member=new, members=[old, new])


@pytest.mark.parametrize(
    ("peer_url", "old_client_url", "listening", "advertised"),
    [
        ("http://10.0.0.2:2380", "http://10.0.0.1:2379", *["http://10.0.0.2:2379"] * 2),
        ("http://[fd00::2]:2380", "http://[fd00::1]:2379", *["http://[fd00::2]:2379"] * 2),
        ("http://n2:2380", "https://n1:2379", "https://0.0.0.0:2379", "https://n2:2379"),
        (
            "http://n2:2380,http://m2:2380",
            "http://n1:2379",
            "http://0.0.0.0:2379",
            "http://n2:2379",
        ),
        # The port below is the old member's.
        ("http://127.0.0.1:2381", "http://localhost:2379", *["http://127.0.0.1:12379"] * 2),
        # The cluster serves no clients over the network.
        ("http://10.0.0.2:3380", "http://localhost:2379", *["http://127.0.0.1:3379"] * 2),
        ("unix:///run/n2", "unix:///run/n1", *["unix:///run/n2-client"] * 2),
    ],
)
def test_the_start_flags_printed_by_member_add_form_a_valid_server_config(
    peer_url, old_client_url, listening, advertised
):
    flags = start_flags("new", added(peer_url, old_client_url))
    config = Config.from_args(shlex.split(" ".join(flags)), {})
    assert [str(url) for url in config.listen_client_urls] == [listening]
    assert [str(url) for url in config.advertise_client_urls] == [advertised]


def test_member_add_detects_tls_from_either_peer_or_client_urls():
    assert uses_tls(added("https://n2:2380", "http://n1:2379"))
    assert uses_tls(added("http://n2:2380", "https://n1:2379"))
    assert not uses_tls(added("http://n2:2380", "http://n1:2379"))
