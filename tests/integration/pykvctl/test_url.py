"""`--url` and PYKVD_URL lead pykvctl to the application's store and namespace."""

import shlex
import sys
from uuid import uuid4

import pytest

import pykvd
from tests.harness import free_port
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture(scope="module")
def whole(server):
    with pykvd.Client(server.endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def namespace():
    return f"/{uuid4().hex}/"


@pytest.fixture
def url(server, namespace):
    return f"pykvd://{server.endpoint}?timeout=60&namespace={namespace}"


def ctl(line, environ=None, **options):
    out, err, status = run_cli(shlex.split(line), environ or {}, **options)
    return out.decode(), err.decode(), status


@pytest.fixture
def inside(url):
    def run(line, **options):
        out, err, status = ctl(f"--url '{url}' {line}", **options)
        assert status == 0, err
        return out

    return run


def test_commands_on_keys_work_inside_the_namespace(whole, namespace, inside, tmp_path):
    whole.put("d/outside", "x")
    inside("put d/a 1")
    inside("put d/ttl 1 --ttl 600")
    inside("del d/ttl")
    assert inside("increment d/a") == "2\n"
    assert inside("txn", stdin=b'value("d/a") = "2"\n\nput d/b 3\n\n\n').startswith("SUCCESS")
    revision = whole.get(f"{namespace}d/b").mod_revision
    for line in ("get d/ --prefix", "get '' --prefix", "get a --from-key", "get d e --stream"):
        assert inside(line) == "d/a\n2\nd/b\n3\n"
    assert inside("ls d/") == "d/a\nd/b\n"
    assert "outside" not in inside("tree")
    assert len(inside("history d/a").splitlines()) == 2
    assert '"d/b"' in inside(f"diff {revision - 1} 0 d/ --prefix")
    inside(f"export d/ {tmp_path}/d.yaml")
    assert inside("del '' --prefix") == "2\n"
    inside("undo d/ --prefix")
    inside("set d/a 7")
    inside(f"revert d/ --rev {revision}")
    inside(f"import {tmp_path}/d.yaml d/ --to e/")
    stored = {kv.key.decode(): kv.value for kv in whole.range(namespace, prefix=True)}
    wanted = {"d/a": b"2", "d/b": b"3", "e/a": b"2", "e/b": b"3"}
    assert stored == {namespace + key: value for key, value in wanted.items()}
    assert [kv.key for kv in whole.range("d/", prefix=True)] == [b"d/outside"]


def test_watches_locks_queues_and_schedules_work_inside_the_namespace(
    whole, namespace, url, inside
):
    db = whole.namespace(namespace)
    revision = db.put("k", "v").revision
    watched = ctl(f"--url '{url}' watch k --rev {revision}", enough=lambda out: b"v\n" in out)
    assert watched[0] == "PUT\nk\nv\n"
    program = f"import pykvd, sys; sys.exit(pykvd.connect({url!r}).count('l/', prefix=True) != 1)"
    inside(f"lock l -- {sys.executable} -c {shlex.quote(program)}")
    with db.election("e", value="me"):
        listened = ctl(f"--url '{url}' elect -l e", enough=lambda out: b"me\n" in out)
    assert listened[0].startswith("e/")
    db.queue("q").put("job")
    assert inside("queue status q").split()[:2] == ["waiting", "1"]
    db.put("s/last-run", '{"format": 1, "period": "2020-01-01T03:00:00+00:00"}')
    assert inside("schedule list").startswith("s\t")


def test_an_import_sees_the_quota_of_its_namespace(tmp_path):
    (tmp_path / "keys.yaml").write_text("d/a: x\nd/b: x\n")
    with pykvd.serve() as server:
        server.client().quotas.set("/shop/d/", max_keys=1)
        url = f"pykvd://{server.endpoint}?timeout=60&namespace=/shop/"
        assert "nothing was written" in ctl(f"import {tmp_path}/keys.yaml", {"PYKVD_URL": url})[1]


def test_a_suggested_command_works_in_the_same_namespace(whole, namespace, url):
    db = whole.namespace(namespace)
    revision = db.put("d/a", "1", ttl=600).revision
    db.delete("d/a")
    err = ctl(f"revert d/ --rev {revision}", {"PYKVD_URL": url})[1]
    assert f'export d/ --rev {revision} --with-leased --url "$PYKVD_URL"' in err
    with_login = url.replace("//", "//shop:hunter2@", 1)
    err = ctl(f"--url '{with_login}' revert d/ --rev {revision}")[1]
    assert f"export d/ --rev {revision} --with-leased --url '{url}'" in err
    assert "hunter2" not in err


def test_the_variable_is_named_on_stderr_and_yields_to_endpoints(server, whole, namespace, url):
    whole.put(f"{namespace}only-inside", "1")
    environ = {"PYKVD_URL": url.replace("//", "//shop:hunter2@", 1)}
    out, err, _ = ctl("get only-inside --debug", environ)
    assert out == "only-inside\n1\n"
    assert f'Using PYKVD_URL: pykvd://{server.endpoint}, namespace "{namespace}"\n' in err
    assert "hunter2" not in err
    line = "get only-inside --command-timeout=60s"
    assert ctl(f"{line} --endpoints {server.endpoint}", environ) == ("", "", 0)
    assert ctl(line, environ | {"ETCDCTL_ENDPOINTS": server.endpoint}) == ("", "", 0)
    assert ctl(f"ls {namespace} --peers {server.endpoint}", environ)[1:] == ("", 0)
    assert ctl(f"{line} --url '{url}'", {"ETCDCTL_ENDPOINTS": "127.0.0.1:1"}) == (out, "", 0)


@pytest.mark.parametrize(
    "line", ["version", "snapshot status x", "snapshot get x k", "backup list x"]
)
def test_a_command_without_a_server_ignores_the_variable(line):
    assert ctl(line, {"PYKVD_URL": ""}) == ctl(line)


@pytest.mark.parametrize(
    "line",
    [
        "role grant-permission app read k",
        "role revoke-permission app k",
        "quota set k/ --keys 1",
        "quota delete k/",
        "auth app shop k/",
        "make-mirror 127.0.0.1:1",
        "migrate-from 127.0.0.1:1",
        "check perf",
        "check datascale",
        "snapshot get file k",
        "ui",
        "backup restore archive --into 127.0.0.1:1",
    ],
)
def test_a_command_that_takes_whole_keys_refuses_a_namespace(line):
    _, err, status = ctl(f"--url 'pykvd://127.0.0.1:1?namespace=a/' {line}")
    assert status
    assert 'cannot work in the namespace "a/"' in err


@pytest.mark.parametrize(
    ("line", "environ", "text"),
    [
        ("--endpoints pykvd://u:hunter2@127.0.0.1:1,127.0.0.1:2 --debug --user u", {}, "as --url"),
        ("--endpoints file:app.pykvd", {}, "as --url"),
        ("", {"ETCDCTL_ENDPOINTS": "pykvds://u:hunter2@127.0.0.1:1"}, "as --url"),
        ("-url=pykvd://u:hunter2@127.0.0.1:1", {}, "unknown shorthand"),
        ("--url pykvd://u:hunter2@127.0.0.1:1 --endpoints 127.0.0.1:1", {}, "either --url, or"),
        ("--url pykvd://u:1/hunter2@127.0.0.1:1", {}, "--url: no path may follow"),
        ("--url ''", {}, "--url: it is empty"),
        ("", {"PYKVD_URL": ""}, "PYKVD_URL: it is empty"),
        ("", {"PYKVD_URL": "file:missing"}, "there is no directory"),
    ],
)
def test_a_wrong_url_is_refused_without_its_password(line, environ, text):
    _, err, status = ctl(f"get k {line}", environ)
    assert status
    assert text in err
    assert "hunter2" not in err


@pytest.mark.parametrize("line", ["get k", "schedule list", "queue status q"])
def test_the_timeout_of_the_url_ends_a_command(line):
    _, err, status = ctl(f"--url 'pykvd://127.0.0.1:{free_port()}?timeout=0.2&namespace=a/' {line}")
    assert status
    assert "deadline exceeded" in err


def test_a_file_url_names_a_directory(tmp_path):
    url = f"file://{tmp_path}/app?namespace=a/&timeout=60"
    with pykvd.connect(url) as db:
        db.put("k", "v")
        assert ctl("get k", {"PYKVD_URL": url})[0] == "k\nv\n"
    db.wait_stopped()
