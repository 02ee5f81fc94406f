"""Compiles the code that every write runs through, where PYKVD_COMPILE=1 asks for it.

That needs a C compiler and Python's headers; packaging/build_backend.py asks for mypyc. Without the
variable the packages are pure Python, and this file adds nothing to pyproject.toml.
"""

import os
import shlex
import shutil
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import setup
from setuptools.command.build_ext import build_ext

COMPILED = [
    "pykvd/api/access.py",
    "pykvd/api/guard.py",
    "pykvd/api/kv.py",
    "pykvd/api/lease.py",
    "pykvd/api/observer.py",
    "pykvd/api/quota.py",
    "pykvd/api/watch.py",
    "pykvd/apply/applier.py",
    "pykvd/apply/commands.py",
    "pykvd/apply/header.py",
    "pykvd/apply/overlaps.py",
    "pykvd/apply/permissions.py",
    "pykvd/apply/txn.py",
    "pykvd/apply/validate.py",
    "pykvd/apply/writes.py",
    "pykvd/auth/intervals.py",
    "pykvd/auth/store.py",
    "pykvd/auth/tokens.py",
    "pykvd/datadir/committer.py",
    "pykvd/fairqueue.py",
    "pykvd/histogram.py",
    "pykvd/http/stream.py",
    "pykvd/lease/lessor.py",
    "pykvd/mvcc/backend.py",
    "pykvd/mvcc/comparisons.py",
    "pykvd/mvcc/decoding.py",
    "pykvd/mvcc/index.py",
    "pykvd/mvcc/operations.py",
    "pykvd/mvcc/pages.py",
    "pykvd/mvcc/ranges.py",
    "pykvd/mvcc/reads.py",
    "pykvd/mvcc/record.py",
    "pykvd/mvcc/store.py",
    "pykvd/mvcc/timeline.py",
    "pykvd/node/admission.py",
    "pykvd/node/applying.py",
    "pykvd/node/backlog.py",
    "pykvd/node/batches.py",
    "pykvd/node/clock.py",
    "pykvd/node/driver.py",
    "pykvd/node/request_timings.py",
    "pykvd/node/proposals.py",
    "pykvd/node/reads.py",
    "pykvd/peer/channel.py",
    "pykvd/peer/inbound.py",
    "pykvd/peer/outbound.py",
    "pykvd/peer/send_queue.py",
    "pykvd/peer/wire.py",
    "pykvd/protowire.py",
    "pykvd/raft/candidate.py",
    "pykvd/raft/codec.py",
    "pykvd/raft/core.py",
    "pykvd/raft/follower.py",
    "pykvd/raft/inflights.py",
    "pykvd/raft/leader.py",
    "pykvd/raft/log.py",
    "pykvd/raft/progress.py",
    "pykvd/raft/quorum.py",
    "pykvd/raft/raw_node.py",
    "pykvd/raft/read_only.py",
    "pykvd/raft/replication.py",
    "pykvd/raft/role.py",
    "pykvd/steps.py",
    "pykvd/transport/abuse.py",
    "pykvd/transport/calls.py",
    "pykvd/transport/client_call.py",
    "pykvd/transport/client_connection.py",
    "pykvd/transport/compressed.py",
    "pykvd/transport/connection.py",
    "pykvd/transport/control.py",
    "pykvd/transport/deadline_blocks.py",
    "pykvd/transport/deadlines.py",
    "pykvd/transport/driver.py",
    "pykvd/transport/frames.py",
    "pykvd/transport/grpc.py",
    "pykvd/transport/hpack.py",
    "pykvd/transport/request.py",
    "pykvd/transport/request_decoder.py",
    "pykvd/transport/scheduler.py",
    "pykvd/transport/sender.py",
    "pykvd/transport/statistics.py",
    "pykvd/transport/stream.py",
    "pykvd/transport/stream_calls.py",
    "pykvd/transport/timed.py",
    "pykvd/wal/log.py",
    "pykvd/wal/record.py",
    "pykvd/wal/writer.py",
    "pykvd/watch/hub.py",
    "pykvd/watch/intervals.py",
    "pykvd/watch/responses.py",
    "pykvd/watch/watcher.py",
    "pykvd/workers/http_relay.py",
]


class ParallelBuild(build_ext):
    """Compiles on all processors; setuptools takes the files of one extension one by one."""

    def build_extensions(self):
        """Build with a compiler that works on several files at a time."""
        compile_files = self.compiler.compile

        def compile_all(sources, **options):
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                return list(pool.map(lambda file: compile_files([file], **options)[0], sources))

        self.compiler.compile = compile_all
        super().build_extensions()


def require_compiler():
    """Exit now if the C compiler or Python.h is missing, not after a minute of type checking."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC"))[0]
    header = Path(sysconfig.get_path("include"), "Python.h")
    if not (shutil.which(compiler) and header.exists()):
        raise SystemExit(
            f"PYKVD_COMPILE=1 needs {compiler} and {header} (apt-get install gcc python3-dev); "
            "without the variable pykvd installs as pure Python"
        )


extensions = []
if os.environ.get("PYKVD_COMPILE") == "1":
    from mypyc.build import mypycify

    require_compiler()
    extensions = mypycify(
        COMPILED, opt_level="2", debug_level="0", multi_file=True, group_name="pykvd"
    )

setup(ext_modules=extensions, cmdclass={"build_ext": ParallelBuild})
