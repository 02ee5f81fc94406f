"""TLS: the transcript, certificates that cannot be verified, refused handshakes."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from tests.harness import Forked, SecureServer, Server, wait_until
from tests.harness.certificates import CLIENT, DAY, LOCAL, CertificateAuthority, encrypt, to_der
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.normalise import masked_port, recorded, replayed
from tests.integration.pykvctl.replaying import Live
from tests.integration.pykvctl.runner import Runner, run_cli
from tests.integration.pykvctl.secured import secured
from tests.integration.pykvctl.short_load import short_load
from tests.integration.pykvctl.transcript import Outcome, Step, read_transcript

NAME = "24-tls.txt"
VERIFY = ("--client-cert-auth", "--trusted-ca-file=ca.pem")
# Steps that are left out, and why.
NOT_OURS = {
    "^curl": "no command of ours",
    r"--insecure-skip-tls-verify (get|--command)": "enough by itself since 3.6: below",
    "endpoint health --cluster": "the port is in the member list: below",
}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current folder, with the files that the transcript names."""
    monkeypatch.chdir(tmp_path)
    authority = CertificateAuthority(tmp_path)
    CertificateAuthority(tmp_path, "otherca")
    authority.issue("server")
    alice = authority.issue("alice", usages=(CLIENT,))
    alice.cert.rename(tmp_path / "client.pem")
    alice.key.rename(tmp_path / "client-key.pem")
    return tmp_path


def plain_environment(server: Server) -> dict[str, str]:
    """No endpoints: the flags of the steps name them."""
    environ = environment(server)
    del environ["ETCDCTL_ENDPOINTS"]
    return environ


def check(server: Server, folder: Path, step: Step) -> None:
    """Replay one step. Refusals wait for the timeout: a short one, unless the machine is slow."""
    wanted = recorded(step.outcome, step.command)
    actual = replay(server, folder, step, "500ms")
    if actual != wanted and "--command-timeout" in step.command:
        actual = replay(server, folder, step, "10s")
    assert actual == wanted


def replay(server: Server, folder: Path, step: Step, timeout: str) -> Outcome:
    port = str(server.client_port)
    command = re.sub(r"--command-timeout=\S+", f"--command-timeout={timeout}", step.command)
    actual = Runner(folder, plain_environment(server)).run(command.replace("32379", port))
    actual = Outcome(
        [masked_port(line, port) for line in actual.stdout],
        []
        if "2> /dev/null" in step.command
        else [masked_port(line, port) for line in actual.stderr],
        actual.status,
    )
    return replayed(actual, step.command)


def test_commands_over_tls_match_etcdctls_recorded_transcript(
    folder: Path, subtests: pytest.Subtests
) -> None:
    """The server is started again, to ask for certificates, where the transcript does so."""
    steps = read_transcript(NAME)
    [saved] = [step.number for step in steps if "snapshot save" in step.command]
    flags: tuple[str, ...] = ()
    for part in (steps[:saved], steps[saved:]):
        with secured(folder, *flags) as server:
            for step in part:
                if any(re.search(pattern, step.command) for pattern in NOT_OURS):
                    continue
                with subtests.test(msg=step.command, number=step.number):
                    check(server, folder, step)
        flags = VERIFY


@pytest.fixture
def server(folder: Path) -> Iterator[SecureServer]:
    """A server that asks for no certificate, with a pair."""
    with secured(folder) as started:
        words = [f"--endpoints={started.url}", "--cacert=ca.pem", "put", "k", "v"]
        assert run_cli(words, plain_environment(started)) == (b"OK\n", b"", 0)
        yield started


@pytest.mark.parametrize("scheme", ["https://", ""])
def test_insecure_skip_tls_verify_connects_without_a_ca_or_matching_host_name(
    server: SecureServer, scheme: str
) -> None:
    """No file is needed, and neither the authority nor the name of the server."""
    port = server.client_port
    for host in ("127.0.0.1", "localhost"):
        words = [f"--endpoints={scheme}{host}:{port}", "--insecure-skip-tls-verify", "get", "k"]
        assert run_cli(words, plain_environment(server)) == (b"k\nv\n", b"", 0)


@pytest.mark.parametrize(
    ("hosts", "ends"),
    [(("node.invalid",), DAY), ((), DAY), (LOCAL, -DAY)],
    ids=["of another name", "without a name", "expired"],
)
def test_skipping_verification_accepts_expired_or_misnamed_server_certificates(
    folder: Path, hosts: tuple[str, ...], ends: timedelta
) -> None:
    authority = CertificateAuthority(folder, "elsewhere")
    authority.issue("server", hosts=hosts, begins=-2 * DAY, ends=ends)
    with secured(folder) as server:
        words = [f"--endpoints={server.url}", "put", "k", "v"]
        environ = plain_environment(server)
        assert (
            run_cli([*words, "--cacert=elsewhere.pem", "--command-timeout=500ms"], environ)[2] == 1
        )
        assert run_cli([*words, "--insecure-skip-tls-verify"], environ) == (b"OK\n", b"", 0)
        value = b"x" * 1_000_000
        words = [f"--endpoints={server.url}", "--insecure-skip-tls-verify"]
        assert run_cli([*words, "put", "big"], environ, value)[2] == 0
        assert run_cli([*words, "get", "big", "--print-value-only"], environ)[0] == value + b"\n"


def test_insecure_skip_tls_verify_still_presents_the_client_certificate(folder: Path) -> None:
    with secured(folder, *VERIFY) as server:
        words = [f"--endpoints={server.url}", "--insecure-skip-tls-verify", "put", "k", "v"]
        environ = plain_environment(server)
        shown = ["--cert=client.pem", "--key=client-key.pem"]
        assert run_cli([*words, *shown], environ) == (b"OK\n", b"", 0)
        assert run_cli([*words, "--command-timeout=300ms"], environ)[2] == 1


def test_a_watch_with_insecure_skip_tls_verify_resumes_after_a_server_restart(
    server: SecureServer,
) -> None:
    words = [f"--endpoints={server.url}", "--insecure-skip-tls-verify"]
    live = Live([*words, "watch", "k", "--prefix", "--rev=1"], plain_environment(server))
    try:
        live.wait_lines(3)
        server.kill()
        server.start()
        put = [*words, "put", "k2", "v", "--command-timeout=10s"]
        assert run_cli(put, plain_environment(server))[2] == 0
        live.wait_lines(6)
    finally:
        live.process.kill()
        live.finish()


def test_watch_and_cluster_wide_endpoint_health_work_over_tls(server: SecureServer) -> None:
    words = [f"--endpoints={server.url}", "--cacert=ca.pem"]
    environ = plain_environment(server)
    out, err, status = run_cli([*words, "endpoint", "health", "--cluster"], environ)
    assert (err, status) == (b"", 0)
    assert out.startswith(f"{server.url} is healthy: ".encode())
    watch = [*words, "watch", "k", "--rev=1"]
    assert run_cli(watch, environ, enough=lambda out: out.count(b"\n") == 3)[0] == b"PUT\nk\nv\n"


def test_make_mirror_copies_keys_with_separate_tls_flags_for_the_destination(
    server: SecureServer,
) -> None:
    """The flags of the destination are its own."""
    words = [
        f"--endpoints={server.url}",
        "--cacert=ca.pem",
        "make-mirror",
        "--dest-prefix=copy/",
        "--prefix=k",
        server.url,
    ]
    environ = plain_environment(server)
    refused = run_cli([*words, "--dest-cacert=nosuch.pem"], environ)
    assert refused == (b"", b"Error: open nosuch.pem: no such file or directory\n", 128)
    mirror = Forked("pykvctl", [*words, "--dest-cacert=ca.pem"], env=environ)
    get = [f"--endpoints={server.url}", "--cacert=ca.pem", "get", "copy/"]
    try:
        wait_until(lambda: run_cli(get, environ)[0] == b"copy/\nv\n", "the copy")
    finally:
        mirror.kill()
        mirror.wait()


def test_an_unusable_certificate_or_key_file_gives_an_error_naming_the_file(folder: Path) -> None:
    """Without a question for a passphrase, which scripts could not answer."""
    shutil.copy("client-key.pem", "locked.pem")
    encrypt(Path("locked.pem"), "secret")
    shutil.copy("client.pem", "client.der")
    to_der(Path("client.der"))
    for cert, key, text in (
        ("client.pem", "locked.pem", "key locked.pem is encrypted: decrypt it with"),
        ("client-key.pem", "client.pem", "cert client-key.pem: it holds a private key, not a"),
        ("client.der", "client-key.pem", "cert client.der: it is DER, not PEM"),
        ("client.pem", "server.key", "key server.key does not belong to cert client.pem"),
    ):
        words = ["--endpoints=https://127.0.0.1:1", f"--cert={cert}", f"--key={key}", "get", "a"]
        _, err, status = run_cli(words, {})
        assert (err.decode().startswith(f"Error: tls: {text}"), status) == (True, 128), err


def test_a_ca_file_in_der_format_is_refused_as_not_pem(folder: Path) -> None:
    shutil.copy("ca.pem", "ca.der")
    to_der(Path("ca.der"))
    _, err, status = run_cli(["--endpoints=https://127.0.0.1:1", "--cacert=ca.der", "get", "a"], {})
    assert (err, status) == (b"Error: tls: ca ca.der: it is DER, not PEM\n", 128)


def test_the_load_generator_works_over_mutual_tls(folder: Path) -> None:
    """Which has a transport of its own."""
    with secured(folder, *VERIFY) as server:
        environ = plain_environment(server) | {
            "ETCDCTL_ENDPOINTS": server.url,
            "ETCDCTL_CERT": "client.pem",
            "ETCDCTL_KEY": "client-key.pem",
        }
        for trust in ({"ETCDCTL_CACERT": "ca.pem"}, {"ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true"}):
            assert len(short_load(environ | trust).times) == 100


def test_a_watch_reconnects_with_renewed_client_certificate_files_after_a_server_restart(
    folder: Path,
) -> None:
    """After a restart the server trusts an authority that did not sign the old certificate."""
    shutil.copy("ca.pem", "trusted.pem")
    identity = ["--cacert=ca.pem", "--cert=client.pem", "--key=client-key.pem"]
    with secured(folder, "--client-cert-auth", "--trusted-ca-file=trusted.pem") as server:
        environ = plain_environment(server) | {"ETCDCTL_ENDPOINTS": server.url}
        assert run_cli([*identity, "put", "k", "1"], environ)[0] == b"OK\n"
        watch = Live([*identity, "watch", "k", "--rev=1"], environ)
        try:
            watch.wait_lines(3)
            server.stop()
            renewed = CertificateAuthority(folder, "trusted").issue("renewed", usages=(CLIENT,))
            shutil.copy(renewed.cert, "client.pem")
            shutil.copy(renewed.key, "client-key.pem")
            server.start()
            assert run_cli([*identity, "put", "k", "2"], environ)[0] == b"OK\n"
            watch.wait_lines(6)
        finally:
            watch.process.kill()
            watch.finish()


@pytest.mark.parametrize("command", ["put k v", "endpoint status", "doctor"])
def test_certificates_and_keys_can_be_read_from_pipes(folder, command):
    files = "--cacert <(cat ca.pem) --cert <(cat client.pem) --key <(cat client-key.pem)"
    with secured(folder, *VERIFY) as server:
        line = f'"$0" -m pykvctl --endpoints {server.url} --command-timeout 60s {command} {files}'
        done = subprocess.run(
            ["bash", "-c", line, sys.executable], capture_output=True, check=False
        )
    assert done.stderr == b""
    assert done.returncode == 0 or b"certificate" in done.stdout  # the doctor's finding


def test_dev_zero_as_cacert_is_refused_as_too_large():
    _, err, _ = run_cli(["get", "k", "--cacert=/dev/zero"], {})
    assert err == b"Error: open /dev/zero: file too large\n"
