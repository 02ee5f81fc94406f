"""`pykvd.open` imports its client while a new server starts."""

import subprocess
import sys

import pytest

import pykvd

OVERLAP = """
import sys
import pykvd

def note(event, arguments):
    if event == "os.posix_spawn":
        print(*sys.modules)

sys.addaudithook(note)
database = pykvd.open(sys.argv[1])
database.put("k", "v")
database.wait_stopped()
"""
#: The main thread forks when the other thread is in the middle of importing the client.
FORK = """
import os, signal, sys, threading
from pykvd import open

importing, forking = threading.Event(), threading.Event()

def pause(event, arguments):
    if event == "import" and arguments[0] == "pykvd.client.services.read_cache":
        importing.set()
        forking.wait()

sys.addaudithook(pause)
os.register_at_fork(before=forking.set)
databases = []
opener = threading.Thread(target=lambda: databases.append(open(sys.argv[1])))
opener.start()
importing.wait()
if not (child := os.fork()):
    signal.alarm(60)
    with open(sys.argv[1]) as database:
        database.put("k", "from the child")
    os._exit(0)
opener.join()
assert os.waitpid(child, 0)[1] == 0
print(databases[0].get_text("k"))
databases[0].wait_stopped()
"""


def output_of(program, directory):
    return subprocess.check_output([sys.executable, "-c", program, directory], text=True)


def test_the_first_open_launches_the_daemon_before_importing_the_client_modules(tmp_path):
    loaded = set(output_of(OVERLAP, tmp_path / "db").split())
    assert "pykvd.daemon.attachment" in loaded
    assert not loaded & {"google.protobuf", "pykvd.client.core.engine", "pykvd.daemon.database"}


def test_a_child_forked_while_another_thread_is_in_pykvd_open_can_open_the_store(tmp_path):
    assert output_of(FORK, tmp_path / "db") == "from the child\n"


@pytest.mark.parametrize("wrong", [{"timeout": "soon"}, {"cache_bytes": "1"}, {"colour": 1}])
def test_open_with_an_invalid_argument_raises_before_starting_a_daemon(wrong, tmp_path):
    with pytest.raises(TypeError):
        pykvd.open(tmp_path / "db", **wrong)
    assert not (tmp_path / "db").exists()
