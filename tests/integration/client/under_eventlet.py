"""Running a program in a process that eventlet has patched."""

import subprocess
import sys

EVENTLET = """
import sys, warnings
sys.path.append(sys.prefix + "/apart")  # where the Makefile installs it
with warnings.catch_warnings(action="ignore"):  # it calls itself deprecated
    import eventlet
eventlet.monkey_patch()
"""
WORK = """
def job(number):
    db.put("large", bytes(1 << 20))
    with db.lock("lock", timeout=40):
        mirror.wait(db.put("m/k", str(number)), timeout=40)
        assert int(mirror["k"]) == number

with db, db.mirror("m/") as mirror, db.watch("done") as watch:
    db.delete("flag")
    waiting = eventlet.spawn(watch.get, 40)
    list(eventlet.GreenPool().imap(job, range(4)))
    db.put("done", "yes")
    assert waiting.wait().value == b"yes"
    assert db.get("flag") is None
    setting = eventlet.spawn(db.put, "flag", "set")
    while not db.get("flag"):
        pass
    setting.wait()
"""


def run(program, *arguments):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *arguments]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
