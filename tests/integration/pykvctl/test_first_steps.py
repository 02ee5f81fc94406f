"""On a terminal, commands say what to do next: start a server, or start the new member."""

import re
import socket

import pytest

import pykvd
from pykvctl.tasks.start_command import unreachable_members
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, running, wait_until
from tests.harness.ports import free_port
from tests.harness.screen import on_screen, shown
from tests.integration.pykvctl.runner import run_cli

GET = ["pykvctl", "get", "k", "--command-timeout=500ms"]


@pytest.mark.parametrize("dial_timeout", ["10ms", "1m"])
def test_with_no_server_listening_a_single_hint_lists_the_addresses_and_remedies(
    dial_timeout, tmp_path
):
    address = f"127.0.0.1:{free_port()}"
    flags = [f"--endpoints={address},unix://{tmp_path}/s", f"--dial-timeout={dial_timeout}"]
    text = shown([*GET, *flags], 1)
    assert text.count(f"hint: nothing listens at {address}, {tmp_path}/s (") == 1
    assert re.search(r"hint: start pykvd .* --endpoints=HOST:PORT\n", text)
    assert b"hint: " not in run_cli([*GET[1:], *flags], {})[1]


def test_watch_without_a_server_suggests_setting_etcdctl_endpoints_while_it_keeps_waiting():
    environ = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"}
    with on_screen(["pykvctl", "watch", "k", "--dial-timeout=10ms"], environ) as screen:
        screen.until("put ETCDCTL_ENDPOINTS=HOST:PORT before the command")


def test_an_unresponsive_server_does_not_trigger_the_nothing_listens_hint():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = f"127.0.0.1:{free_port()},127.0.0.1:{silent.getsockname()[1]}"
        text = shown([*GET, f"--endpoints={endpoints}", "--dial-timeout=100ms"], 1)
    assert "nothing listens" not in text


def test_https_to_a_plaintext_server_does_not_trigger_the_nothing_listens_hint():
    with pykvd.serve() as server:
        assert "nothing listens" not in shown([*GET, f"--endpoints=https://{server.endpoint}"], 1)


def test_an_unreachable_http_proxy_does_not_trigger_the_nothing_listens_hint():
    environ = {"HTTPS_PROXY": f"http://127.0.0.1:{free_port()}"}
    words = [*GET, "--endpoints=member.invalid:2379", "--proxy=always"]
    assert "nothing listens" not in shown(words, 1, environ=environ)


def test_snapshot_save_labels_the_version_as_etcd_api_only_on_a_terminal(tmp_path):
    with pykvd.serve() as server:
        words = ["snapshot", "save", str(tmp_path / "s.db"), f"--endpoints={server.endpoint}"]
        assert shown(["pykvctl", *words]).endswith("\netcd API version 3.6.0\n")
        assert run_cli(words, {})[0].endswith(b"\nServer version 3.6.0\n")


@pytest.mark.parametrize("is_learner", [True, False], ids=["learner", "voter"])
def test_the_command_that_member_add_prints_starts_the_member(is_learner, tmp_path):
    url = f"http://127.0.0.1:{free_port()}"
    config = pykvd.Config(
        listen_peer_urls=url,
        initial_advertise_peer_urls=url,
        initial_cluster=f"default={url}",
        initial_cluster_token="not the default",
    )
    with pykvd.serve(config, data_dir=tmp_path / "old", port=0, timeout=60) as server:
        words = ["pykvctl", "member", "add", "it's new", f"--endpoints={server.endpoint}"]
        words += [f"--peer-urls=http://127.0.0.1:{port_above_a_free_one()}"]
        text = shown([*words, f"--learner={is_learner}"])
        start = re.search(r"^  (pykvd (.*\\\n)*.*)", text, re.MULTILINE)[1]
        with on_screen(["sh", "-c", f"exec {start}"], cwd=tmp_path) as member:
            if is_learner:
                assert "ready to serve" not in member.until("member promote")
                promote = re.search(r"pykvctl member promote .*", text)[0]
                wait_until(lambda: succeeds(promote), "the promotion")
            to_try = re.search(r"Try +(.*)", member.until("ready to serve client requests"))[1]
            assert shown(["sh", "-c", to_try]) == "OK\n"


@pytest.mark.skipif(not ETCD.installed(), reason="etcd is not installed")
def test_member_add_against_etcd_prints_etcd_variables_but_no_pykvd_start_command():
    with running(ETCD) as server:
        words = ["pykvctl", "member", "add", "new", "--learner", f"--endpoints={server.endpoint}"]
        text = shown([*words, f"--peer-urls=http://127.0.0.1:{free_port()}"])
    assert 'ETCD_NAME="new"' in text
    assert "--listen-peer-urls" not in text


@pytest.mark.parametrize(
    ("old", "new", "unreachable"),
    [("localhost", "n4.test", ["n1"]), ("localhost", "127.0.0.1", []), ("n1.test", "n4.test", [])],
)
def test_member_add_detects_loopback_peer_urls_that_a_remote_new_member_cannot_reach(
    old, new, unreachable
):
    added = rpc.Member(ID=2, peerURLs=[f"http://{new}:42380"])
    existing = rpc.Member(ID=1, name="n1", peerURLs=[f"http://{old}:2380"])
    response = rpc.MemberAddResponse(member=added, members=[existing, added])
    assert unreachable_members(response) == unreachable


def port_above_a_free_one():
    """A peer port; the new member's clients get the port below it."""
    ports = set()
    while not (found := [port for port in ports if port - 1 in ports]):
        ports.add(free_port())
    return found[0]


def succeeds(command):
    with on_screen(["sh", "-c", command]) as screen:
        return screen.process.wait(60) == 0
