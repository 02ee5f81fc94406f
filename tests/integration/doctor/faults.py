"""Slow disks, wrong clocks and slow links for real processes; they can be mended at run time."""

import shutil
import socket
import subprocess
import time
from contextlib import suppress
from dataclasses import replace
from threading import Thread

import pytest

#: Each fault lasts while a file of its name is in the folder $FAULTS.
LIBRARY = r"""
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>
static int has(const char *fault) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", getenv("FAULTS"), fault);
    return access(path, F_OK) == 0;
}
static void wait_for_the_disk(void) {
    if (has("slow-disk")) usleep(200000);
    while (has("hung-disk")) usleep(50000);
}
ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    if (flags) wait_for_the_disk();
    return syscall(SYS_pwritev2, fd, parts, count, offset, 0, flags);
}
ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t offset, int flags) {
    return pwritev64v2(fd, parts, count, offset, flags);
}
int fdatasync(int fd) {
    wait_for_the_disk();
    return syscall(SYS_fdatasync, fd);
}
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME && has("yesterday")) now->tv_sec -= 86400;
    return failed;
}
"""


def make_fallible(server):
    """Let files in the server's home, named as in `LIBRARY`, cause faults from its next start."""
    if not (compiler := shutil.which("cc")):
        pytest.skip("needs a C compiler (cc)")
    library = server.home / "faults.so"
    command = [compiler, "-shared", "-fPIC", "-o", str(library), "-xc", "-"]
    subprocess.run(command, input=LIBRARY, text=True, check=True)
    preload = ("env", f"LD_PRELOAD={library}", f"FAULTS={server.home}")
    server.kind = replace(server.kind, command=(*preload, *server.kind.command))


class Link:
    """Forwards connections to a port. Answers take `delay` seconds; while `cut`, nothing passes."""

    def __init__(self, port):
        self.delay = 0.0
        self.cut = False
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        with near, suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as far:
            answers = Thread(target=self._pump, args=(far, near, True), daemon=True)
            answers.start()
            self._pump(near, far, False)
            answers.join()

    def _pump(self, source, target, is_delayed):
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and not self.cut:
                time.sleep(self.delay * is_delayed)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
