"""Global flags and their variables: endpoints, discovery, time limits, keepalive, users."""

import json
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, Server, free_port, kind_from_environment, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.methods import AUTHENTICATE
from tests.harness.name_server import Records, asked_here
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli

FOUND = (b"k\nv\n", b"", 0)
DEAD = "127.0.0.1:1"


@pytest.fixture(scope="module")
def one() -> Iterator[Server]:
    """A server with a pair, which also listens on a Unix socket where that is ours."""
    with running(kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD)) as started:
        assert run_cli(["put", "k", "v"], environment(started))[2] == 0
        yield started


def bare(server: Server) -> dict[str, str]:
    """An environment without endpoints."""
    environ = environment(server)
    del environ["ETCDCTL_ENDPOINTS"]
    return environ


# Endpoints


@pytest.mark.parametrize(
    "form",
    [
        "{0}",
        "http://{0}",
        " {0} ",
        "localhost:{1}",
        ":{1}",
        f"{DEAD},{{0}}",
        f"http://{DEAD},{{0}}",
    ],
)
def test_every_form_of_endpoint_works_as_flag_and_as_variable(one: Server, form: str) -> None:
    """Also with a dead one in front: the next is tried."""
    endpoints = form.format(one.endpoint, one.client_port)
    assert run_cli([f"--endpoints={endpoints}", "get", "k"], bare(one)) == FOUND
    environ = bare(one) | {"ETCDCTL_ENDPOINTS": endpoints}
    assert run_cli(["get", "k"], environ) == FOUND


def test_repeating_the_endpoints_flag_adds_to_the_endpoint_list(one: Server) -> None:
    words = [f"--endpoints={DEAD}", f"--endpoints={one.endpoint}", "get", "k"]
    assert run_cli(words, bare(one)) == FOUND


def test_a_unix_socket_endpoint_works_while_its_server_runs(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with running(PYKVD, [f"--listen-client-urls=unix://{path}"]) as server:
        words = [f"--endpoints=unix://{path}", "put", "k", "v"]
        assert run_cli(words, bare(server)) == (b"OK\n", b"", 0)
    out, err, status = run_cli([*words, "--command-timeout=200ms"], bare(server))
    assert (out, status) == (b"", 1)
    assert err.endswith(b"Error: context deadline exceeded\n")


def test_a_command_fails_over_from_a_hung_endpoint_after_the_dial_timeout(one: Server) -> None:
    """A listener that never answers costs the dial timeout, then the next one is asked."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = f"127.0.0.1:{silent.getsockname()[1]},{one.endpoint}"
        words = [f"--endpoints={endpoints}", "--dial-timeout=300ms", "get", "k"]
        assert run_cli(words, bare(one)) == FOUND


# Time limits


def test_the_command_timeout_also_covers_dialling_a_dead_endpoint() -> None:
    start = time.monotonic()
    words = [f"--endpoints={DEAD}", "--command-timeout=300ms", "get", "k"]
    out, err, status = run_cli(words, {})
    assert (out, status) == (b"", 1)
    assert err.endswith(b"Error: context deadline exceeded\n")
    assert time.monotonic() - start >= 0.3


def test_keepalive_flags_are_accepted(one: Server) -> None:
    words = ["--keepalive-time=1s", "--keepalive-timeout=1s", "--dial-timeout=1s", "get", "k"]
    assert run_cli(words, environment(one)) == FOUND
    environ = environment(one) | {"ETCDCTL_KEEPALIVE_TIME": "1s", "ETCDCTL_DIAL_TIMEOUT": "odd"}
    assert run_cli(["get", "k"], environ) == FOUND


# Discovery


@pytest.fixture
def names() -> Iterator[Records]:
    """The records of a name server that this process asks."""
    with asked_here() as records:
        yield records


def test_endpoints_from_srv_records_override_the_endpoints_flag(
    one: Server, names: Records
) -> None:
    """They win over the flag; a dead one is passed over."""
    names["_etcd-client._tcp.cluster.test."] = [
        (20, 0, one.client_port, "localhost."),
        (10, 0, 1, "localhost."),
    ]
    words = ["--discovery-srv=cluster.test", f"--endpoints={DEAD}", "get", "k"]
    assert run_cli(words, bare(one)) == FOUND
    environ = bare(one) | {"ETCDCTL_DISCOVERY_SRV": "cluster.test"}
    assert run_cli(["get", "k"], environ) == FOUND
    out, err, _ = run_cli(["-d", "cluster.test", "endpoint", "status", "-w", "fields"], bare(one))
    assert f'"Endpoint" : "http://localhost:{one.client_port}"'.encode() in out
    assert b"Failed to get the status of endpoint http://localhost:1 (" in err


def test_discovery_srv_name_adds_a_suffix_to_the_service_looked_up(
    one: Server, names: Records
) -> None:
    names["_etcd-client-blue._tcp.cluster.test."] = [(0, 0, one.client_port, "localhost.")]
    words = ["--discovery-srv=cluster.test", "--discovery-srv-name=blue", "get", "k"]
    assert run_cli(words, bare(one)) == FOUND


def test_a_discovery_domain_without_srv_records_gives_a_lookup_error(
    one: Server, names: Records
) -> None:
    names.clear()
    out, err, status = run_cli(["--discovery-srv=cluster.test", "get", "k"], bare(one))
    assert (out, status) == (b"", 1)
    assert err.decode() == (
        "Error: dns lookup errors: lookup _etcd-client-ssl._tcp.cluster.test: no such host "
        "and lookup _etcd-client._tcp.cluster.test: no such host\n"
    )


def test_insecure_discovery_false_ignores_http_srv_endpoints_and_uses_the_endpoints_flag(
    one: Server, names: Records
) -> None:
    """Then the flag counts."""
    port = one.client_port
    names["_etcd-client._tcp.cluster.test."] = [(0, 0, port, "localhost.")]
    words = ["--discovery-srv=cluster.test", "--insecure-discovery=false", "get", "k"]
    out, err, status = run_cli([*words, f"--endpoints={one.endpoint}"], bare(one))
    assert (out, status) == (b"k\nv\n", 0)
    text = f'ignoring discovered insecure endpoint "http://localhost:{port}"\n'
    assert err.decode() == text


def test_insecure_discovery_false_verifies_the_server_certificate_against_the_srv_domain(
    names: Records, tmp_path: Path
) -> None:
    """With `--insecure-discovery=false` it is the domain that is verified, not the target."""
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("server", hosts=("cluster.test",))
    port = free_port()
    url = f"https://127.0.0.1:{port}"
    flags = [
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--cert-file={pair.cert}",
        f"--key-file={pair.key}",
    ]
    names["_etcd-client-ssl._tcp.cluster.test."] = [(0, 0, port, "localhost.")]
    with running(kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD), flags) as server:
        words = ["-d", "cluster.test", f"--cacert={authority.file}", "--command-timeout=2s"]
        strict = [*words, "--insecure-discovery=false", "put", "k", "v"]
        assert run_cli(strict, bare(server)) == (b"OK\n", b"", 0)
        assert run_cli([*words, "put", "k", "v"], bare(server))[2] == 1


def test_the_short_flag_c_before_the_subcommand_sets_the_endpoints(server: Server) -> None:
    assert run_cli(["-C", server.endpoint, "put", "k", "v"], {})[0] == b"OK\n"
    assert run_cli(["-C", server.endpoint, "get", "k"], {})[0] == b"k\nv\n"


def test_get_with_stream_prints_the_same_as_a_plain_get(one: Server) -> None:
    assert run_cli(["get", "k", "--stream"], environment(one)) == FOUND


def test_endpoint_hashkv_prints_reachable_members_hashes_and_fails_for_the_rest(
    server: Server,
) -> None:
    endpoints = f"{server.endpoint},127.0.0.1:1"
    words = ["--endpoints", endpoints, "--command-timeout=2s", "endpoint", "hashkv"]
    out, err, status = run_cli(words, {})
    assert out.startswith(f"{server.endpoint}, ".encode())
    assert b"Failed to get the hash of endpoint 127.0.0.1:1" in err
    assert status == 1


def test_member_leave_is_refused_for_the_only_member_of_a_cluster(server: Server) -> None:
    words = b"Error: this is the only member of its cluster: stop it instead\n"
    assert run_cli(["member", "leave"], environment(server)) == (b"", words, 128)


def test_a_token_flag_authenticates_without_a_user_name() -> None:
    with running(PYKVD, ["--bcrypt-cost=4"]) as guarded:
        environ = environment(guarded)
        for words in ("user add root:pw", "user grant-role root root", "auth enable"):
            assert run_cli(words.split(), environ)[2] == 0
        with Client(guarded.endpoint) as client:
            login = rpc.AuthenticateRequest(name="root", password="pw")
            token = client.call(AUTHENTICATE, login).token
        assert run_cli(["put", "k", "v"], environ)[2] != 0
        assert run_cli([f"--auth-jwt-token={token}", "put", "k", "v"], environ)[0] == b"OK\n"


def test_the_hex_id_printed_by_member_add_works_for_member_remove(server: Server) -> None:
    environ, form = environment(server), ["-w", "json", "--hex"]
    add = ["member", "add", "b", "--learner", "--peer-urls=http://127.0.0.1:1", *form]
    answer = json.loads(run_cli(add, environ)[0])
    added = answer["member"]["ID"]
    assert added in [item["ID"] for item in answer["members"]]
    removed = json.loads(run_cli(["member", "remove", added, *form], environ)[0])
    assert len(removed["members"]) == 1
