"""Compiles the code that every write runs through, where PYKVD_COMPILE=1 asks for it.

That needs a C compiler and Python's headers; packaging/build_backend.py asks for mypyc. Without the
variable the packages are pure Python, and this file adds only the description to pyproject.toml.
"""

import os
import re
import shlex
import shutil
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import setup
from setuptools.command.build_ext import build_ext

COMPILED = [
    "pykvd/api/v3/access.py",
    "pykvd/api/v3/guard.py",
    "pykvd/api/v3/keep_alive.py",
    "pykvd/api/v3/kv.py",
    "pykvd/api/v3/lease.py",
    "pykvd/api/v3/observer.py",
    "pykvd/api/v3/watch.py",
    "pykvd/api/v3/writes.py",
    "pykvd/cluster/node/write/apply_queue.py",
    "pykvd/cluster/node/write/backlog.py",
    "pykvd/cluster/node/write/batches.py",
    "pykvd/cluster/node/clock.py",
    "pykvd/cluster/node/driver.py",
    "pykvd/cluster/node/write/writes.py",
    "pykvd/cluster/node/peer_events.py",
    "pykvd/cluster/node/write/proposal.py",
    "pykvd/cluster/node/write/proposals.py",
    "pykvd/cluster/node/raft_events.py",
    "pykvd/cluster/node/read/reads.py",
    "pykvd/cluster/node/observation/request_timings.py",
    "pykvd/cluster/peer/batching.py",
    "pykvd/cluster/peer/channel.py",
    "pykvd/cluster/peer/inbound.py",
    "pykvd/cluster/peer/outbound.py",
    "pykvd/cluster/peer/send_queue.py",
    "pykvd/cluster/peer/wire.py",
    "pykvd/common/fairqueue.py",
    "pykvd/common/histogram.py",
    "pykvd/common/etcd/protowire.py",
    "pykvd/common/steps.py",
    "pykvd/net/http/stream.py",
    "pykvd/net/transport/abuse.py",
    "pykvd/net/transport/calls.py",
    "pykvd/net/transport/client_call.py",
    "pykvd/net/transport/client_connection.py",
    "pykvd/net/transport/client_driver.py",
    "pykvd/net/transport/compressed.py",
    "pykvd/net/transport/connection.py",
    "pykvd/net/transport/control.py",
    "pykvd/net/transport/deadlines.py",
    "pykvd/net/transport/driver.py",
    "pykvd/net/transport/frames.py",
    "pykvd/net/transport/grpc.py",
    "pykvd/net/transport/hpack.py",
    "pykvd/net/transport/huffman.py",
    "pykvd/net/transport/request.py",
    "pykvd/net/transport/request_decoder.py",
    "pykvd/net/transport/scheduler.py",
    "pykvd/net/transport/sender.py",
    "pykvd/net/transport/statistics.py",
    "pykvd/net/transport/stream.py",
    "pykvd/net/transport/stream_calls.py",
    "pykvd/net/transport/timed.py",
    "pykvd/raft/candidate.py",
    "pykvd/raft/codec.py",
    "pykvd/raft/core.py",
    "pykvd/raft/fast_election.py",
    "pykvd/raft/follower.py",
    "pykvd/raft/forwarding.py",
    "pykvd/raft/leader.py",
    "pykvd/raft/log.py",
    "pykvd/raft/message.py",
    "pykvd/raft/progress.py",
    "pykvd/raft/quorum.py",
    "pykvd/raft/raw_node.py",
    "pykvd/raft/read_only.py",
    "pykvd/raft/replication.py",
    "pykvd/raft/role.py",
    "pykvd/raft/types.py",
    "pykvd/store/apply/applier.py",
    "pykvd/store/apply/commands.py",
    "pykvd/store/apply/header.py",
    "pykvd/store/apply/identified.py",
    "pykvd/store/apply/overlaps.py",
    "pykvd/store/apply/permissions.py",
    "pykvd/store/apply/receipts.py",
    "pykvd/store/apply/taking.py",
    "pykvd/store/apply/txn.py",
    "pykvd/store/apply/validate.py",
    "pykvd/store/apply/writes.py",
    "pykvd/store/auth/intervals.py",
    "pykvd/store/auth/store.py",
    "pykvd/store/auth/tokens.py",
    "pykvd/store/datadir/committer.py",
    "pykvd/store/lessor.py",
    "pykvd/store/mvcc/backend/backend.py",
    "pykvd/store/mvcc/comparisons.py",
    "pykvd/store/mvcc/backend/contents.py",
    "pykvd/store/mvcc/backend/copying.py",
    "pykvd/store/mvcc/decoding.py",
    "pykvd/store/mvcc/index.py",
    "pykvd/store/mvcc/loading.py",
    "pykvd/store/mvcc/operations.py",
    "pykvd/store/mvcc/integrity/page_format.py",
    "pykvd/store/mvcc/integrity/pages.py",
    "pykvd/store/mvcc/ranges.py",
    "pykvd/store/mvcc/reads.py",
    "pykvd/store/mvcc/record.py",
    "pykvd/store/mvcc/integrity/record_checksum.py",
    "pykvd/store/mvcc/record_parsing.py",
    "pykvd/store/mvcc/record_run.py",
    "pykvd/store/mvcc/store.py",
    "pykvd/store/mvcc/revision_times.py",
    "pykvd/store/wal/log.py",
    "pykvd/store/wal/record.py",
    "pykvd/store/wal/writer.py",
    "pykvd/store/watch/hub.py",
    "pykvd/store/watch/intervals.py",
    "pykvd/store/watch/responses.py",
    "pykvd/store/watch/watcher.py",
]
DIRECT_CALLS = ["-fno-plt", "-fno-semantic-interposition"]


class ParallelBuild(build_ext):
    """Compiles on all CPUs; setuptools takes the files of one extension one by one."""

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


def throw_with_one_argument(extensions):
    """Patch the build's copy of mypyc's runtime, which calls `throw(type, value, traceback)`.

    Python 3.12 deprecates that form. In a program that turns warnings into errors, as test suites
    do, the warning would replace each exception that passes through a compiled `await`.
    """
    files = (Path(name) for each in extensions for name in each.sources)
    (runtime,) = (file for file in files if file.name == "misc_ops.c")
    before, after = runtime.read_text().split("(_m, type, value, traceback, NULL)")
    runtime.write_text(f"{before}(_m, value, NULL){after}")


def description():
    """The README without pictures and links into the checkout, which a package index lacks."""
    text = re.sub(r":\n\n!\[.*", ".", Path("README.md").read_text(encoding="utf-8"))
    return re.sub(r"\[([^]]+)\]\((?!https://)[^)]+\)", r"\1", text)


extensions = []
if os.environ.get("PYKVD_COMPILE") == "1":
    from mypyc.build import mypycify

    require_compiler()
    level = os.environ.get("MYPYC_OPT_LEVEL", "2")
    extensions = mypycify(
        COMPILED, opt_level=level, debug_level="0", multi_file=True, group_name="pykvd"
    )
    throw_with_one_argument(extensions)
    if sys.platform == "linux":
        # Or every call between two compiled functions would go through the dynamic linker's table.
        for each in extensions:
            each.extra_compile_args = [*each.extra_compile_args, *DIRECT_CALLS]
            each.extra_link_args = [*each.extra_link_args, "-Wl,-Bsymbolic-functions"]

setup(
    long_description=description(),
    long_description_content_type="text/markdown",
    ext_modules=extensions,
    cmdclass={"build_ext": ParallelBuild},
)
