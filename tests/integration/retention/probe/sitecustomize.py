"""For programs with this folder on their PYTHONPATH: no collector, and `kept` on a socket."""

import gc
import json
import os
import socket
import threading


def _serve(listener):
    while True:
        with listener.accept()[0] as asker:
            from tests.integration.retention.heap import kept

            asker.sendall(json.dumps(kept()).encode())


gc.disable()
gc.freeze = lambda: None  # it would hide objects from the search
_listener = socket.create_server(
    f"{os.environ['PYKVD_TEST_PROBES']}/{os.getpid()}", family=socket.AF_UNIX
)
threading.Thread(target=_serve, args=[_listener], daemon=True).start()
