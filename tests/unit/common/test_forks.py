"""A forked child gives up its parent's sockets, and only those."""

import subprocess
import sys

PROGRAM = """
import os, socket

def kept_pair():
    pair = socket.socketpair()
    forks.keep_in_forks(pair[0])
    return pair

def is_socket(pair):
    return os.readlink(f"/proc/self/fd/{pair[0].fileno()}").startswith("socket:")

# As the hook of mirrors does if a program imports them before it opens a store.
made_by_the_child = []
os.register_at_fork(after_in_child=lambda: made_by_the_child.append(kept_pair()))
from pykvd.common import forks

inherited = kept_pair()
if not os.fork():
    print(is_socket(inherited), is_socket(made_by_the_child[0]), flush=True)
    os._exit(0)
os.wait()
"""


def test_a_child_keeps_a_connection_that_an_earlier_hook_has_made():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "False True\n"
