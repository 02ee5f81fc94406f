"""`pykvd.open` under real application servers."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

import pykvd
from tests.integration.daemon.processes import BIN, EXAMPLES, kill, output, starts, stored
from tests.integration.daemon.sites import site

ASGI = """
import json, os, pykvd

async def app(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        async with pykvd.open_async("app.pykvd", pykvd.Config(max_txn_ops=100), timeout=60) as db:
            scope["state"]["db"] = db
            await send({"type": "lifespan.startup.complete"})
            await receive()
        return await send({"type": "lifespan.shutdown.complete"})
    db = scope["state"]["db"]
    async with db.lock("lock"):
        visits = await db.get_json("visits", 0) + 1
        await db.put_json("visits", visits)
    body = json.dumps({"visits": visits, "worker": os.getpid(), "greeting": "Hello"})
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body.encode()})
"""
DJANGO_URLS = """
import os, pykvd
from django.http import JsonResponse
from django.urls import path

db = pykvd.open("app.pykvd")

def index(request):
    return JsonResponse({"greeting": db.get_text("greeting", "Hello"), "worker": os.getpid()})

urlpatterns = [path("", index)]
"""
DJANGO_COMMAND = """
from django.core.management.base import BaseCommand
from shop.urls import db

class Command(BaseCommand):
    def handle(self, **options):
        db.put("greeting", "Howdy")
"""
POOL = """
import multiprocessing, sys, pykvd

db = pykvd.open("app.pykvd")

def count(_):
    with db.lock("lock"):
        db.put_json("count", db.get_json("count", 0) + 1)

if __name__ == "__main__":
    count(0)
    with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool:
        pool.map(count, range(30), chunksize=1)
    print(db.get_json("count"))
"""


def edit(path, file, old, new):
    """Edit a file; returns what touches it again, for a reloader that had not seen it before."""
    file.write_text(file.read_text().replace(old, new))
    return lambda: "eloading" in path.with_name("site.log").read_text() or file.touch()


@pytest.mark.parametrize("preload", [[], ["--preload"]], ids=["lazy", "preload"])
@pytest.mark.parametrize("kind", ["sync", "gevent"])
def test_gunicorn_workers_share_a_store_and_follow_changes_across_a_reload(path, kind, preload):
    shutil.copy(EXAMPLES / "web.py", path.parent)
    command = (BIN / "gunicorn", "-w2", "-k", kind, *preload, "-b", "127.0.0.1:PORT", "web:app")
    with site(path, *command, stop=signal.SIGTERM, warns="keeps the last good value") as web:
        first = web.wait_for(2)
        web.check_counter()
        assert starts(path) == 1
        kill(path)
        web.check_counter()
        with pykvd.open(path) as db:
            db.put("config/greeting", "Hi")
            web.wait_for(2, "Hi")
            db.put("config/greeting", b"no text: \xff")
            web.wait_for(2, "Hi")  # the last good value
            db.delete("config/greeting")
            web.wait_for(2, "Hello")
            db.put("config/greeting", "Howdy")
        assert web.wait_for(2, "Howdy") == first
        web.process.send_signal(signal.SIGHUP)
        web.wait_for(2, "Howdy", besides=first)
        web.check_counter()


@pytest.mark.parametrize("kind", ["sync", pytest.param("gevent", marks=pytest.mark.long)])
def test_a_gunicorn_reload_with_a_new_config_restarts_the_daemon_and_keeps_a_held_lock(path, kind):
    shutil.copy(EXAMPLES / "web.py", module := path.with_name("web.py"))
    command = (BIN / "gunicorn", "-w2", "-k", kind, "-b", "127.0.0.1:PORT", "web:app")
    with (
        site(path, *command, stop=signal.SIGTERM) as web,
        pykvd.open(path) as db,
        db.lock("job", on_lost="raise"),
    ):
        first = web.wait_for(2)
        opening = 'open("app.pykvd", pykvd.Config(max_txn_ops=99))'
        edit(path, module, 'connect(default="file:app.pykvd")', opening)
        web.process.send_signal(signal.SIGHUP)
        web.wait_for(2, besides=first)
        web.check_counter()
        assert (starts(path), stored(path)) == (2, {"max_txn_ops": 99})


def test_uvicorn_workers_keep_counting_after_the_daemon_is_killed(path):
    path.with_name("web.py").write_text(ASGI)
    command = ("--workers=3", "--timeout-worker-healthcheck=60", "--port=PORT", "web:app")
    with site(path, BIN / "uvicorn", *command) as web:
        web.wait_for(3)
        kill(path)
        web.check_counter()
        assert starts(path) == 2


def test_a_uvicorn_reload_applies_a_new_daemon_config_and_keeps_the_data(path):
    # Under Python 3.11 the reloader crashes if a folder vanishes while it searches for sources,
    # and a store renames one of its folders at its first start. So only the sources are watched.
    module = path.with_name("src") / "web.py"
    module.parent.mkdir()
    module.write_text(ASGI)
    command = ("--reload", "--reload-dir=src", "--app-dir=src", "--port=PORT", "web:app")
    with site(path, BIN / "uvicorn", *command) as web:
        first = web.wait_for(1)
        visits = web.get()["visits"]
        web.wait_for(1, besides=first, nudge=edit(path, module, "ops=100", "ops=1000"))
        assert web.get()["visits"] > visits + 12
        assert '"max_txn_ops": 1000' in (path / "daemon" / "settings.json").read_text()


def test_a_django_server_sees_what_a_management_command_wrote(path, monkeypatch):
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)  # manage.py imports from its own folder
    output(BIN / "django-admin", "startproject", "shop", path.parent)
    shop = path.with_name("shop")
    with (shop / "settings.py").open("a") as settings:
        settings.write("INSTALLED_APPS = ['shop']\nMIDDLEWARE = []\n")
    (shop / "urls.py").write_text(DJANGO_URLS)
    (shop / "management" / "commands").mkdir(parents=True)
    (shop / "management" / "commands" / "greet.py").write_text(DJANGO_COMMAND)
    with site(path, sys.executable, "manage.py", "runserver", "PORT") as web:
        first = web.wait_for(1)
        output(sys.executable, "manage.py", "greet", cwd=path.parent)
        assert web.get()["greeting"] == "Howdy"
        web.wait_for(1, "Howdy", besides=first, nudge=edit(path, shop / "urls.py", "Hello", "Hi"))


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_multiprocessing_pool_shares_a_store_with_each_start_method(path, method):
    path.with_name("pool.py").write_text(POOL)
    assert output(sys.executable, "pool.py", method, cwd=path.parent) == "31\n"


@pytest.mark.skipif(not shutil.which("uwsgi_python3"), reason="uWSGI is not installed")
def test_open_under_uwsgi_fails_with_a_hint_and_works_once_the_python_executable_is_set(path):
    if not output("uwsgi_python3", "--python-version").startswith(sys.version[:4]):
        pytest.skip("uWSGI has another version of Python")
    shutil.copy(EXAMPLES / "web.py", path.parent)
    packages = [os.path.dirname(each.__path__[0]) for each in (pytest, pykvd)]
    command = [
        "uwsgi_python3",
        "--master",
        "-p2",
        "--enable-threads",
        "--need-app",
        "-w",
        "web:app",
    ]
    command += [f"--pythonpath={each}" for each in packages]
    done = subprocess.run(
        [*command, "--socket=socket"], cwd=path.parent, capture_output=True, timeout=60, check=False
    )
    assert b"no Python" in done.stderr
    command += ["--lazy-apps", "--py-sys-executable=/usr/bin/python3"]
    with site(path, *command, "--http-socket=127.0.0.1:PORT") as web:
        web.wait_for(2)
        kill(path)
        web.check_counter()
