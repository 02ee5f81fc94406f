"""Names in place of IDs, and errors without log lines on a terminal."""

import json

from tests.harness import PYKVD, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.completion import offered
from tests.harness.ports import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.secured import secured
from tests.integration.pykvctl.terminals import on_pty


def test_member_commands_accept_names_in_place_of_ids():
    with clustered(["db1", "node"]) as cluster:  # the first is also a hexadecimal number
        cluster.start()
        both = ["--endpoints", ",".join(member.url for member in cluster), "--command-timeout=30s"]
        for member in (*cluster.followers(), cluster.leader()):
            shown = on_pty([*both, "move-leader", member.name], {})
            assert shown.decode().endswith(f" to {member.id:x}\r\n")
            cluster.leader()
        follower = cluster.followers()[0]
        shown = on_pty(["--endpoints", follower.url, "move-leader", follower.name], {}, 128)
        assert f"hint: name the leader: --endpoints={cluster.leader().url}\r\n" in shown.decode()
        shown = on_pty(["move-leader", follower.name], {"ETCDCTL_ENDPOINTS": follower.url}, 128)
        assert f"put ETCDCTL_ENDPOINTS={cluster.leader().url} before" in shown.decode()
        assert offered(*both, "member", "remove", "n") == {"node": f"{cluster['node'].id:x}"}
        assert b"hint: the members are " in on_pty([*both, "member", "remove", "nod"], {}, 128)
        rows = json.loads(run_cli([*both, "top", "--interval=1ms", "-w", "json"], {})[0])
        assert {row["name"] for row in rows if row["latencySeconds"] > 0} == {"db1", "node"}


def test_member_leave_with_several_endpoints_asks_for_a_member_without_suggesting_any(server):
    shown = on_pty(["member", "leave"], {"ETCDCTL_ENDPOINTS": f"{server.url},{server.url}"}, 128)
    assert b"hint: name the member: put ETCDCTL_ENDPOINTS=URL before the command" in shown


def test_an_error_on_a_terminal_is_a_single_line_without_the_json_log_line(server):
    words = ["lease", "revoke", "1"]
    shown = on_pty(words, environment(server), 1)
    assert shown == b"Error: failed to revoke lease (etcdserver: requested lease not found)\r\n"
    assert run_cli(words, environment(server))[1].startswith(b'{"level":"warn"')


def test_a_command_timing_out_on_a_closed_port_shows_connection_refused_on_a_terminal():
    words = [f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=500ms", "get", "k"]
    assert b"connection refused" in on_pty(words, {}, 1)


def test_plaintext_to_a_tls_port_gets_a_hint_to_use_https(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    CertificateAuthority(tmp_path).issue("server")
    with secured(tmp_path) as server:
        words = [f"--endpoints={server.endpoint}", "--command-timeout=1s", "get", "k"]
        assert b"if this is a TLS port, use https://" in on_pty(words, {}, 1)


def test_a_client_certificate_refused_after_the_handshake_is_reported_as_such(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    authority = CertificateAuthority(tmp_path)
    own, revoked = authority.issue("server"), authority.issue("me")
    with running(PYKVD) as server:
        server.kill()
        server.flags = (
            f"--listen-client-urls=https://{server.endpoint}",
            *(f"--cert-file={own.cert}", f"--key-file={own.key}"),
            f"--trusted-ca-file={authority.file}",
            f"--client-crl-file={authority.revoke(revoked.serial)}",
        )
        server.start()
        files = [f"--cacert={authority.file}", f"--cert={revoked.cert}", f"--key={revoked.key}"]
        shown = on_pty([f"--endpoints={server.endpoint}", *files, "get", "k"], {}, 1)
    assert b"the other end refuses our certificate" in shown
    assert b"TLS port" not in shown


def test_the_endpoint_status_table_fits_the_terminal_width(server):
    shown = on_pty(["endpoint", "status", "-w", "table"], environment(server))
    assert max(map(len, shown.splitlines())) <= 100
    assert b"IS LEADER" in shown
