"""For programs with this folder on their PYTHONPATH: no collector, and a socket for `Probes`."""

import gc
import json
import os
import pkgutil
import socket
import sys
import threading
from pathlib import Path


def _serve(listener):
    while True:
        with listener.accept()[0] as asker:
            function = pkgutil.resolve_name(asker.recv(1000).decode())
            asker.sendall(json.dumps(function()).encode())


def _listen():
    path = f"{os.environ['PYKVD_TEST_PROBES']}/{os.getpid()}"
    listener = socket.create_server(path, family=socket.AF_UNIX)
    threading.Thread(target=_serve, args=[listener], daemon=True).start()


sys.path.append(str(Path(__file__).parents[4]))  # a daemon leaves out its caller's folder
gc.disable()
gc.freeze = lambda: None  # it would hide objects from the search
if "pykvd.daemon" in sys.orig_argv:  # its launcher closes all descriptors, and forks
    os.register_at_fork(after_in_child=_listen)
else:
    _listen()
