"""One URL leads to a directory or to a cluster."""

import pytest

import pykvd
from pykvd.client.inputs.urls import target_of
from tests.harness import free_port


def test_the_same_program_runs_on_a_directory_and_on_a_cluster(path, monkeypatch):
    def program():
        with pykvd.connect(default=f"file://{path}?namespace=/shop/") as db:
            count = db.increment("visits")
        assert db.closed
        return db, count

    monkeypatch.delenv("PYKVD_URL", raising=False)
    (_, first), (db, second) = program(), program()
    db.wait_stopped()
    with pykvd.serve() as server:
        monkeypatch.setenv("PYKVD_URL", f"pykvd://127.0.0.1:1,{server.endpoint}/?namespace=a+b/")
        assert (first, second, program()[1]) == (1, 2, 1)
        assert server.client().get_text("a+b/visits") == "1"


async def test_connect_async_is_awaited_or_entered(path, monkeypatch):
    monkeypatch.chdir(path.parent)
    async with pykvd.connect_async(f"file:{path.name}?namespace=a/&timeout=30") as db:
        await db.put("k", "v")
    assert db.closed
    db = await pykvd.connect_async(f"file:{path.name}")
    assert await db.get_text("a/k") == "v"
    await db.wait_stopped()


@pytest.mark.parametrize("value", ["", " \n"])
@pytest.mark.parametrize("connect", [pykvd.connect, pykvd.connect_async])
def test_an_empty_variable_does_not_fall_back_to_the_default(connect, value, path, monkeypatch):
    monkeypatch.setenv("PYKVD_URL", value)
    with pytest.raises(ValueError, match="PYKVD_URL: it is empty"):
        connect(default=f"file://{path}")
    pykvd.connect("pykvd://a").close()  # an argument does not need the variable


def test_a_refused_connection_advises_a_parameter_that_makes_the_client_wait():
    url = f"pykvd://127.0.0.1:{free_port()}?timeout=0.3"
    with pykvd.connect(url) as db, pytest.raises(pykvd.client.Unavailable) as refusal:
        db.get("k")
    parameter = refusal.value.__notes__[0].split()[-1]
    with pykvd.connect(f"{url}&{parameter}") as db, pytest.raises(pykvd.client.Unavailable) as late:
        db.get("k")
    assert not hasattr(late.value, "__notes__")  # it has tried until its timeout


def test_a_url_has_a_login_hosts_and_a_timeout():
    target = target_of("PYKVD://a%40b:p%2F:@x@[::1],[::2]:7,Host?timeout=500ms", None)
    assert target.arguments == {
        "user": "a@b",
        "password": "p/:@x",
        "endpoints": ["[::1]:2379", "[::2]:7", "host:2379"],
        "timeout": 0.5,
        "tls": None,
    }
    with pykvd.connect("pykvd://u:hunter2@a") as client:
        assert "hunter2" not in repr(client)


@pytest.mark.parametrize(
    ("url", "text"),
    [
        (None, "give one, or set PYKVD_URL"),
        ("", "it is empty"),
        ("pykvd://a?wait_for_server=1", "expected true or false"),
        ("app.pykvd", "expected file:DIRECTORY"),
        ("redis://u:hunter2@a", "expected file:DIRECTORY"),
        ("file:", "expected file:relative/path"),
        ("file://app.pykvd", "expected file:relative/path"),
        ("file:app?namespace=/tenants/1", "ends within a name"),
        ("file:app?namespace=", "namespace needs exactly one value"),
        ("file:app?timeout=0", "timeout: expected seconds"),
        ("pykvd://u:hunter2@a/shop", "no path may follow the hosts"),
        ("pykvd://u:hunter2@a?prefix=x", "are namespace, timeout, wait_for_server, not 'prefix'"),
        ("pykvd://u:hunter2@a?ca=x", "ca needs pykvds://"),
        ("pykvd://u:hunter2@", "expected HOST"),
        ("pykvd://u:hunter2", "expected HOST"),
        ("pykvd://u:@a", "neither may be empty"),
        ("pykvd://u:1/hunter2@a", "in a password, write"),
        ("pykvd://u:1?hunter2@a", "in a password, write"),
        ("pykvd://u:1#hunter2@a", "write # as %23"),
        ("pykvds://a?credentials=x&ca=y", "either credentials, or"),
        ("pykvds://a?cert=x", "cert and key go together"),
    ],
)
@pytest.mark.parametrize("connect", [pykvd.connect, pykvd.connect_async])
def test_a_wrong_url_opens_nothing_and_shows_no_password(connect, url, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYKVD_URL", raising=False)
    with pytest.raises(ValueError, match=text) as refusal:
        connect(url)
    assert "hunter2" not in str(refusal.value)
    assert (refusal.value.__context__, list(tmp_path.iterdir())) == (None, [])
