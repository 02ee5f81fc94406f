"""What commands load: scripts run them in loops, and most of a short run goes into imports."""

import os
import subprocess
import sys

import pykvd

#: The modules that it may load, by package. Import any other where it is used, if `get` can do
#: without it.
OURS = {
    "pykvctl": "dispatch errors session",
    "pykvctl.commands": "get",
    "pykvctl.connection": "attempts client dialling endpoints ranges transport",
    "pykvctl.options": "command global_flags",
    "pykvctl.output": "printer rows simple",
    "pykvctl.terminal": "hints progress_line streams",
    "pykvd": "",
    "pykvd.client": "errors transport",
    "pykvd.client.core": """
        attempts continuity deleted_ranges engine failures health identity login methods
        pool recent retry steps
    """,
    "pykvd.client.inputs": "arguments requests",
    "pykvd.client.runtime": "endings finalizers forking log nesting threads timer",
    "pykvd.client.services": "cancellation",
    "pykvd.client.sync": "deferring runner",
    "pykvd.client.wire": "blocking endpoint limits proxy reasons reconnecting shared",
    "pykvd.common": "clocks forks hints lazy platforms status terminals version weak",
    "pykvd.common.etcd": "keyrange methods",
    "pykvd.common.files": "directories layout",
    "pykvd.common.flags": "commands values",
    "pykvd.common.gotext": "durations numbers quoting",
    "pykvd.common.sockets": "hostport racing resolving tcp unix_sockets",
    "pykvd.net": "",
    "pykvd.net.transport": """
        client_call client_connection frames grpc hpack huffman keepalive limits
    """,
    "pykvd.pb": "_pool auth_pb2 kv_pb2 quota_pb2 rpc_pb2 writes_pb2",
}
#: Slow modules of Python and of other projects, which neither click nor protobuf loads.
SLOW = """
    asyncio dataclasses encodings.idna grpc json logging rich ssl subprocess unicodedata
    urllib.parse yaml
"""
GET = """
import io, sys
import click, pykvd.pb.rpc_pb2
unavoidable = {name for name in sys.modules if not name.startswith("pykv")}
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams
output = io.BytesIO()
assert run(["get", "k", *sys.argv[1:]], Streams(io.BytesIO(), output, output), {}) == 0
assert output.getvalue() == b"k\\nv\\n"
print(*sys.modules.keys() - unavoidable)
"""


def loaded_by(program, *arguments):
    """Without `site`, because the hook of an editable installation loads modules of its own."""
    path = [os.path.dirname(pykvd.__path__[0]), *sys.path]
    command = [sys.executable, "-S", "-P", "-c", program, *arguments]
    environ = os.environ | {"PYTHONPATH": os.pathsep.join(path)}
    return set(subprocess.check_output(command, env=environ, text=True).split())


def test_get_loads_only_the_listed_modules():
    with pykvd.serve() as server, server.client() as client:
        client.put("k", "v")
        loaded = loaded_by(GET, f"--endpoints={server.endpoint}", "--command-timeout=60s")
    allowed = {f"{package}.{name}" for package, names in OURS.items() for name in names.split()}
    assert {name for name in loaded if name.startswith("pykv")} - allowed - OURS.keys() == set()
    assert loaded & set(SLOW.split()) == set()


def test_importing_client_loads_its_watch_and_error_modules_at_once_for_fork_safety():
    """A program's threads must not be the first to import these: a fork could inherit the lock."""
    loaded = loaded_by("import sys; from pykvd import Client; print(*sys.modules)")
    assert {"pykvd.client.core.watch_multiplexer", "pykvd.common.etcd.errors"} <= loaded


OFFLINE = """
import io, sys
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams
output = io.BytesIO()
assert run(["snapshot", *sys.argv[1:]], Streams(io.BytesIO(), output, output), {}) == 0
print(*sys.modules)
"""


def test_snapshot_status_and_restore_load_no_running_member(tmp_path):
    file = str(tmp_path / "snapshot.db")
    with pykvd.serve() as server, server.client() as client:
        client.maintenance.save_snapshot(file)
    unused = {"asyncio", "ssl", "pykvd.raft.core", "pykvd.config.config", "pykvd.store.mvcc.store"}
    assert loaded_by(OFFLINE, "restore", file, f"--data-dir={tmp_path / 'new'}") & unused == set()
    assert loaded_by(OFFLINE, "status", file) & {*unused, "google.protobuf", "logging"} == set()
