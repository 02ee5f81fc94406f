"""A program opens its store, and then forks and closes all descriptors to become a daemon."""

import pytest

from tests.integration.daemon.processes import output, python

FILES = 16
OPEN = """
import gc, socket
db = pykvd.open(path, timeout=60)
db.put("k", "before")
with db.lock("lock"):
    db.get("k")
"""
#: The parent waits, so that the test learns how the child has ended.
DAEMONIZE = f"""{OPEN}
if child := os.fork():
    db.close()
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os.closerange(3, 1024)
"""
#: The lines stay in the files' buffers until the interpreter ends.
WRITE = """
files = [open(f"{{number}}.log", "w") for number in range({files})]
{use}
for file in files:
    file.write("a line")
"""
USES = {
    "none": "",
    "calls": "with db.lock('lock'): db.put('k', 'after'); assert db.get_text('k') == 'after'",
    "close": "db.close()",
    "files in a module": "os.files = files",
    "collection": "del db; gc.collect()",
    "calls and collection": "db.put('k', 'after'); db.close(); del db; gc.collect()",
}


@pytest.mark.parametrize("use", USES)
def test_an_inherited_client_leaves_the_files_of_a_daemonized_program_alone(path, use):
    program = DAEMONIZE + WRITE.format(files=FILES, use=USES[use])
    output(*python(program, path), cwd=path.parent)
    assert [each.read_text() for each in path.parent.glob("*.log")] == ["a line"] * FILES


@pytest.mark.parametrize("use", [each for each in USES if each != "collection"])
def test_a_client_leaves_the_files_alone_of_a_program_that_closed_all_without_a_fork(path, use):
    program = f"{OPEN}os.closerange(3, 1024){WRITE.format(files=FILES, use=USES[use])}"
    output(*python(program, path), cwd=path.parent)
    assert [each.read_text() for each in path.parent.glob("*.log")] == ["a line"] * FILES


def test_a_daemonized_program_keeps_its_server_running_and_its_locks_listed(path):
    """Its own quiet sockets have the numbers of the client's descriptors."""
    program = f"""{DAEMONIZE}
sockets = [socket.socketpair() for _ in range({FILES})]
db.put("k", "after")
try:
    pykvd.open(path).wait_stopped(0.5)
except TimeoutError:
    print("in use")
db.lock("held", ttl=600).acquire()
sys.stdout.flush()
os._exit(0)
"""
    assert output(*python(program, path)) == "in use\n"
    output(*python("with pykvd.open(path) as db, db.lock('held', timeout=30): pass", path))


def test_a_forked_child_that_closes_its_inherited_client_lets_the_server_stop(path):
    program = DAEMONIZE.replace("os.closerange(3, 1024)", "db.wait_stopped(30)")
    output(*python(program, path))


def test_a_forked_child_that_frees_its_client_holds_no_connection_to_the_server(path):
    """A stopping server waits a while for each open connection."""
    program = """
import gc, pathlib
db = pykvd.open(path, timeout=60)
db.put("k", "before")
if not os.fork():
    db.close()
    del db
    gc.collect()
    numbers = [each for each in pathlib.Path("/proc/self/fd").iterdir() if int(each.name) > 2]
    print([each for each in numbers if each.is_socket()], flush=True)
    os._exit(0)
os.wait()
db.put("k", "after")
"""
    assert output(*python(program, path)) == "[]\n"


def test_a_child_keeps_the_files_of_a_program_that_closed_all_descriptors_without_a_fork(path):
    """A daemon under systemd does not detach, and may fork workers later."""
    program = f"""{OPEN}
os.closerange(3, 1024)
files = [open(f"{{number}}.log", "wb", buffering=0) for number in range({FILES})]
if os.fork():
    os.wait()
else:
    for file in files:
        file.write(b"a line")
os._exit(0)
"""
    output(*python(program, path), cwd=path.parent)
    assert [each.read_text() for each in path.parent.glob("*.log")] == ["a line"] * FILES


def test_a_fork_without_a_free_descriptor_prints_nothing(path):
    program = """
import contextlib, resource
db = pykvd.open(path, timeout=60)
db.put("k", "before")
sys.stderr = sys.stdout
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
with contextlib.suppress(OSError):
    while True:
        os.dup(0)
if os.fork():
    os.wait()
sys.stdout.flush()
os._exit(0)
"""
    assert output(*python(program, path)) == ""
