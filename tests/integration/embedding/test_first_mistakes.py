"""A newcomer's mistakes with the server, as a command and in a program, get the next step."""

import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import pykvd
from pykvd.client import errors
from pykvd.config import ConfigError
from tests.harness import wait_until
from tests.harness.ports import free_port


def url():
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture(autouse=True)
def _own_folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))


@pytest.fixture
def first():
    peer = url()
    config = pykvd.Config(
        listen_peer_urls=peer, initial_advertise_peer_urls=peer, initial_cluster=f"default={peer}"
    )
    with pykvd.serve(config, data_dir="first", port=None) as server:
        yield server


@contextmanager
def command(*flags):
    client = url()
    own = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    words = [sys.executable, "-m", "pykvd", *own, f"--listen-peer-urls={url()}", *flags]
    with open("log", "w") as log, subprocess.Popen(words, stderr=log) as process:
        try:
            yield process
        finally:
            process.kill()


def refusal(*flags):
    """The error of a start, and its hint."""
    with command(*flags) as process:
        assert process.wait(60) == 1
    return Path("log").read_text().rsplit("hint", 1)


def wait_for_line(*parts):
    def is_there():
        return any(all(p in line for p in parts) for line in Path("log").read_text().splitlines())

    wait_until(is_there, f"a line with {parts}", 60)


def wait_for_error(call, text):
    """On a busy machine, a short timeout may end before the call has learnt the reason."""

    def has_it():
        with pytest.raises((ValueError, errors.Unavailable)) as caught:
            call()
        return text in str(caught.value)

    wait_until(has_it, f"an error with {text}", 60)


def newcomer(first, peer):
    return (
        "--name=new",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={first.config.listen_peer_urls[0]},new={peer}",
        "--initial-cluster-state=existing",
    )


@pytest.mark.parametrize(
    ("flags", "error", "step"),
    [
        ("--listen-client-urls 127.0.0.1:1", "first path segment", "http://127.0.0.1:1"),
        ("--initial-cluster default=localhost:1", "URL scheme", "http://localhost:1"),
        ("--config x.yml", "is not a valid flag", "--config-file"),
        ("--data-dir backup.db", "not a directory", "pykvctl snapshot restore"),
    ],
)
def test_wrong_server_flags_give_an_error_with_a_hint(flags, error, step):
    Path("backup.db").touch()
    text, hint = refusal(*flags.split())
    assert error in text
    assert step in hint


def test_the_ignored_config_flag_logs_a_hint_to_use_config_file():
    with command("--config=x.yml"):
        wait_for_line("--config is ignored", "--config-file")


def test_a_second_server_on_a_used_port_gets_a_hint_about_url_flags(first):
    text, hint = refusal(f"--listen-peer-urls={first.config.listen_peer_urls[0]}")
    assert "address already in use" in text
    assert "--listen-peer-urls" in hint
    assert "--advertise-client-urls" in hint


def test_starting_a_member_before_member_add_gets_a_hint_to_add_it(first):
    text, hint = refusal(*newcomer(first, url()))
    assert "member count is unequal" in text
    assert "pykvctl member add" in hint


@pytest.mark.parametrize("is_alone", [False, True])
def test_a_new_member_that_bootstrapped_its_own_cluster_is_told_how_to_join(first, is_alone):
    first.client().cluster.add([peer := url()], learner=True)
    alone = [f"--initial-cluster=new={peer}"] * is_alone
    with command(*newcomer(first, peer), "--initial-cluster-state=new", *alone):
        wait_for_line("cluster ID mismatch", "data directory away", "state=existing")


def test_a_new_member_listening_on_the_wrong_peer_url_gets_a_hint(first):
    first.client().cluster.add([peer := url()], learner=True)
    with command(*newcomer(first, peer), f"--listen-peer-urls={url()}", "--election-timeout=500"):
        wait_for_line("failed to publish", "--listen-peer-urls")


@pytest.mark.usefixtures("first")
def test_the_member_subfolder_as_data_dir_is_refused_with_a_hint_to_its_parent():
    before = set(Path("first/member").iterdir())
    assert "name its parent" in refusal("--data-dir=first/member/")[-1]
    with pytest.raises(ConfigError, match="parent"):
        pykvd.serve(data_dir="first/member", port=None).start()
    with pytest.raises(pykvd.OpenError, match="parent"):
        pykvd.open("first/member")
    assert set(Path("first/member").iterdir()) == before


def test_existing_stores_in_a_literal_tilde_or_nested_member_directory_still_open():
    with pykvd.serve(data_dir="outer", port=None), pykvd.serve(data_dir="./~", port=None) as old:
        old.client().put("k", "v")
    with pykvd.serve(data_dir="~", port=None) as server:
        assert server.client().get("k")
    Path("~/member").rename("outer/member/member")
    with pykvd.serve(data_dir="outer/member", port=None) as server:
        assert server.client().get("k")


def test_every_way_to_start_expands_a_tilde_and_refuses_a_url_as_directory(tmp_path):
    for make in (
        lambda path: pykvd.serve(data_dir=path, port=None),
        lambda path: pykvd.serve(pykvd.Config(data_dir=path), port=None),
        lambda path: pykvd.Server(data_dir=Path(path), port=None),
    ):
        assert make("~/x").config.data_dir == str(tmp_path / "home/x")
        with pytest.raises(ValueError, match=r"pykvd\.Client"):
            make("http://127.0.0.1:1")
    with pykvd.serve_cluster(1, data_dir="~/x"):
        assert [each.name for each in tmp_path.iterdir()] == ["home"]


def test_a_config_url_without_a_scheme_raises_with_a_corrected_url():
    with pytest.raises(ConfigError, match=r"contain colon; hint: .*http://127.0.0.1:1"):
        pykvd.Config(listen_client_urls="127.0.0.1:1")


def test_a_snapshot_file_as_data_dir_raises_with_a_hint_to_restore_it():
    Path("backup.db").touch()
    with pytest.raises(NotADirectoryError, match="snapshot restore"):
        pykvd.serve(data_dir="backup.db", port=None).start()
    with pytest.raises(pykvd.OpenError, match="snapshot restore"):
        pykvd.open("backup.db")


@pytest.mark.parametrize("name", ["app.pykvd", "data", "./app", "/var/lib/app"])
def test_a_client_given_a_directory_as_endpoint_is_told_to_use_open(name, monkeypatch):
    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    Path("data").mkdir()

    def get():
        with pykvd.Client(name, timeout=0.2) as client:
            client.get("k")

    wait_for_error(get, "use pykvd.open")


def test_a_client_connected_to_the_peer_port_raises_an_error_that_names_the_mistake(first):
    with (
        pykvd.Client(str(first.config.listen_peer_urls[0]), timeout=60) as client,
        pytest.raises(errors.Unimplemented, match="peer port"),
    ):
        client.get("k")


def test_a_client_of_an_unstarted_server_is_told_to_start_it():
    client = pykvd.serve(port=None).client()
    wait_for_error(lambda: client.put("k", "v", timeout=0.2), "start(), or use it in a `with`")


def test_the_command_warns_once_of_a_flag_without_effect():
    with command("--max-wals=3"):
        wait_for_line("ready to serve client requests")
    assert Path("log").read_text().count("has no effect yet") == 1
