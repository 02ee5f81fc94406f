"""Slow disks, wrong clocks and slow links for real processes; they can be mended at run time."""

import shutil
import subprocess
import time
from contextlib import ExitStack
from dataclasses import replace

import pytest

from tests.harness.listener import forward, listening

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
        self._exits = ExitStack()
        relay = listening(
            lambda near: forward(near, port, requests=self._pass, answers=self._delay)
        )
        self.url = f"http://127.0.0.1:{self._exits.enter_context(relay)}"

    def close(self):
        self._exits.close()

    def _pass(self, data):
        if self.cut:
            raise ConnectionError
        return data

    def _delay(self, data):
        time.sleep(self.delay)
        return self._pass(data)
