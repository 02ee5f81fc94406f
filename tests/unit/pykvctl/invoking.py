"""Running `pykvctl` and its printers in the test's process."""

import io
from collections.abc import Callable, Mapping

from pykvctl.dispatch import run
from pykvctl.output import Printer, make_printer
from pykvctl.terminal.streams import Streams
from pykvd.pb import rpc_pb2 as rpc


def cli(*words: str, environ: Mapping[str, str] | None = None) -> tuple[str, str, int]:
    """Output, errors and status of a command line that needs no server."""
    out, err = io.BytesIO(), io.BytesIO()
    status = run(words, Streams(io.BytesIO(), out, err), environ or {})
    return out.getvalue().decode(), err.getvalue().decode(), status


HEADER = rpc.ResponseHeader(cluster_id=1, member_id=0xF96B36EF9C15ECEC, revision=3, raft_term=2)


def printed(name: str, act: Callable[[Printer], None], *, hex_bytes: bool = False) -> bytes:
    out = io.BytesIO()
    streams = Streams(io.BytesIO(), out, io.BytesIO())
    act(make_printer(name, streams, hex_bytes=hex_bytes))
    return out.getvalue()
