"""Answers with many pairs: the short ways print what the general ones do, in pieces."""

import io
from itertools import product

import pytest
from rich.console import Console
from rich.text import Text

from pykvctl.connection.watcher import WatchUpdate
from pykvctl.output import make_printer
from pykvctl.output.differences import draw_lines
from pykvctl.output.json import dumps, to_json
from pykvctl.terminal.streams import Streams
from pykvd.common.gotext.quoting import quote, unquote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.pykvctl.invoking import HEADER, printed

FULL = {
    "key": b"<k%s\xff>",
    "create_revision": 2,
    "mod_revision": (1 << 63) - 1,
    "version": 3,
    "value": bytes(range(256)),
    "lease": -7,
}
#: Each field is present and absent, with all others.
PAIRS = [
    kvpb.KeyValue(**{name: FULL[name] for name in names if name})
    for names in product(*((field.name, "") for field in kvpb.KeyValue.DESCRIPTOR.fields))
]


def answers(pairs):
    """An answer with these pairs for each method of a printer."""
    found = rpc.RangeResponse(header=HEADER, kvs=pairs, more=True, count=len(pairs))
    deleted = rpc.DeleteRangeResponse(deleted=len(pairs), prev_kvs=pairs)
    inner = rpc.TxnResponse(responses=[{"response_range": found}, {}, {"response_put": {}}])
    ops = [{"response_range": found}, {"response_delete_range": deleted}, {"response_txn": inner}]
    return {"get": found, "delete": deleted, "txn": rpc.TxnResponse(responses=ops)}


@pytest.mark.parametrize("pairs", [[], PAIRS[:1], PAIRS], ids=len)
@pytest.mark.parametrize("method", ["get", "delete", "txn"])
def test_fast_path_json_for_get_delete_and_txn_equals_the_general_encoders_output(method, pairs):
    answer = answers(pairs)[method]
    shown = printed("json", lambda printer: getattr(printer, method)(answer))
    assert shown.decode() == dumps(to_json(answer)) + "\n"


def test_fast_json_of_watch_events_equals_the_general_encoders_output():
    pairs = [None, PAIRS[0], PAIRS[1], PAIRS[-1]]
    events = [
        kvpb.Event(type=kind, kv=pair, prev_kv=previous)
        for kind, pair, previous in product([0, 1], pairs, pairs)
    ]
    update = WatchUpdate(rpc.WatchResponse(events=events), "")
    assert printed("json", lambda printer: printer.watch(update)).decode() == (
        f'{{"Header":{{}},"Events":{dumps([to_json(each) for each in events])},'
        '"CompactRevision":0,"Canceled":false,"Created":false}\n'
    )


@pytest.mark.parametrize("value", [b"", b"x", bytes(range(256))], ids=len)
def test_hex_output_escapes_every_byte_of_a_value(value):
    answer = rpc.RangeResponse(kvs=[{"value": value}])
    shown = printed("simple", lambda p: p.get(answer, value_only=True), hex_bytes=True)
    assert shown.decode() == "".join(f"\\x{byte:02x}" for byte in value) + "\n"


def test_quoting_escapes_each_character_independently_of_its_neighbours():
    wide = [char.encode() for char in "é\x85\xa0\u2028😀\U000e0001"]
    for data in [*(bytes([byte]) for byte in range(256)), *wide]:
        alone = quote(data)[1:-1]
        assert alone.isprintable()
        assert unquote(alone.encode()) == data
        assert quote(data + b"\n") == f'"{alone}\\n"'
        assert quote(data + "é".encode()) == f'"{alone}é"'


@pytest.mark.parametrize("name", ["simple", "json", "fields"])
@pytest.mark.parametrize("method", ["get", "delete", "txn"])
def test_large_output_is_written_in_chunks_rather_than_all_at_once(name, method):
    writes = []

    class Output(io.BytesIO):
        def write(self, data):
            writes.append(len(data))
            return super().write(data)

    out = Output()
    printer = make_printer(name, Streams(io.BytesIO(), out, io.BytesIO()), hex_bytes=False)
    getattr(printer, method)(answers([{"key": b"key", "value": b"x" * 9000}] * 100)[method])
    assert max(writes) < sum(writes) / 4
    assert out.getvalue().count(b"a2V5" if name == "json" else b"key") in {100, 200, 300}


@pytest.mark.parametrize("no_color", [False, True])
def test_diff_lines_are_drawn_exactly_as_the_rich_library_draws_them(no_color):
    styles = {"+ [red]😀" * 9: "bold green", "    - a" + " " * 30: "red", "    a\tb": ""}
    styles |= {"": "bold", "    ...": "", "other": "bold"}
    ours, theirs = (
        Console(file=io.StringIO(), color_system="standard", width=20, no_color=no_color)
        for _ in range(2)
    )
    draw_lines(ours, styles)
    for line, style in styles.items():
        theirs.print(Text(line, style), soft_wrap=True)
    assert ours.file.getvalue() == theirs.file.getvalue()
