"""Records the files and control messages of the daemon of the pykvd that Python finds.

    python tests/data/daemon_1/make.py FOLDER

0.5.0 wrote `daemon` and `messages.json` here. Later releases must read them, and say the same.
"""

import json
import shutil
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir
from pathlib import Path

import pykvd

#: A value of each type.
CONFIG = pykvd.Config(
    max_txn_ops=7,
    name="recorded",
    enable_v2=True,
    backend_batch_interval="50ms",
    cors="http://b.example:80,http://a.example:80",
    feature_gates="InitialCorruptCheck=true",
)
TIMEOUT = 60


def hellos(path: Path) -> dict:
    """What each kind of caller says to a daemon."""
    said = {}
    Path("pid").touch()
    with ThreadPoolExecutor() as pool, socket.socket(socket.AF_UNIX) as listener:
        listener.bind("control")
        listener.listen()
        listener.settimeout(TIMEOUT)

        def hear(name, answer, call):
            called = pool.submit(call)
            with listener.accept()[0] as caller, caller.makefile() as lines:
                said[name] = json.loads(lines.readline())
                caller.sendall(answer)
            return called.result()

        ready = b'{"waiting": "it is starting"}\n{"ready": false, "unknown": 1}\n'
        hear("with a Config", ready, lambda: pykvd.open(path, CONFIG)).close()
        db = hear("without", ready, lambda: pykvd.open(path))
        hear("observer", b"", db.wait_stopped)
        command = [sys.executable, "-m", "pykvctl", f"--endpoints={path}", "get", "k"]
        done = hear(
            "tool",
            b'{"failed": "the reason"}\n',
            lambda: subprocess.run(command, capture_output=True, check=False),
        )
        assert b"the reason" in done.stderr
    return said


def answers(path: Path, said: dict) -> dict:
    """What a launcher or daemon answers; of several answers with one key, the first."""

    def ask(connection, hello):
        heard = {}
        connections.enter_context(connection).settimeout(TIMEOUT)
        connection.sendall(json.dumps(hello).encode() + b"\n")
        with connection.makefile() as lines:
            while not heard.keys() & {"ready", "refused"} and (line := lines.readline()):
                heard = json.loads(line) | heard
        return heard

    def launch(hello, directory=path):
        ours, theirs = socket.socketpair()
        command = [sys.executable, "-P", "-m", "pykvd.daemon", directory]
        with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs):
            theirs.close()
            return ask(ours, hello)

    def connect(hello):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect("control")
        return ask(connection, hello)

    # Only what 0.5.0 says: a later caller may restart the server.
    keys = ("role", "release", "settings")
    said = {name: {key: hello[key] for key in keys} for name, hello in said.items()}
    other = {"release": "99.0.0", "unknown": 1}
    (path / "unused" / "daemon").mkdir(parents=True)
    with ExitStack() as connections:
        heard = {
            "launch by another release": launch(said["without"] | other, path / "unused"),
            "first launch": launch(said["with a Config"]),
            "second launch": launch(said["without"]),
            "second user": connect(said["without"]),
            "other settings": connect(said["without"] | {"settings": {}}),
            "application of another release": connect(said["without"] | other),
            "tool of another release": connect(said["tool"] | other),
        }
        assert Path("socket").is_socket()
        db = pykvd.open(path)
    db.wait_stopped()
    return heard


def main(folder: Path) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        path = Path(temporary).resolve()
        (path / "daemon").mkdir()
        with chdir(path / "daemon"):  # the path of a socket must be short
            said = hellos(path)
            messages = {"hellos": said, "answers": answers(path, said)}
        logs = shutil.ignore_patterns("server.log", "stderr")
        shutil.copytree(path / "daemon", folder / "daemon", ignore=logs)
    (folder / "messages.json").write_text(json.dumps(messages, indent=1) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
