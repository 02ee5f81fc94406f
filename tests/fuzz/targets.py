"""The parsers that we wrote, each as a function of any bytes, with valid inputs to begin with.

A target returns if the parser accepts the input or refuses it with its own error. Where a library
reads the same format, the two must agree.
"""

import io
import struct
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import hpack

import pykvd
from pykvctl.tasks import keyfiles
from pykvd.common.corruption import DamagedError
from pykvd.common.formats import NewerFormatError
from pykvd.net.http.limits import HttpLimits
from pykvd.net.http.parser import BadRequestError, RequestParser
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.net.transport.hpack import HeaderListTooLargeError, HpackDecoder, HpackError
from pykvd.net.transport.limits import ClientLimits
from pykvd.offline.restore import RestoreError
from pykvd.offline.salvage import salvage
from pykvd.offline.store_check import examine
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import ArchiveError, container
from pykvd.store.archive.changes import Changes, TableChange
from pykvd.store.etcdfiles.bolt.pages import BoltError
from pykvd.store.etcdfiles.conversion import fill_store, write_database
from pykvd.store.etcdfiles.database import EtcdDatabase
from pykvd.store.mvcc.integrity.verify import check_file
from pykvd.store.wal import Wal, WalError
from pykvd.store.wal.record import FrameEncoder, SegmentHead
from tests.harness.memory_filesystem import MemoryFileSystem
from tests.harness.server import memory_directory
from tests.unit.net.transport.harness import CHAT, ECHO, LATER, Peer, data_frame, request_headers
from tests.unit.store.apply.decoding import DECODERS, check_decoding

CUT = b"||"


class Target(NamedTuple):
    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]


def _pieces(data: bytes) -> list[bytes]:
    """The input as several reads or messages."""
    return data.split(CUT)


# HTTP


def http2(data: bytes) -> None:
    peer = Peer()
    client = ClientConnection("server:1", limits=ClientLimits())
    calls = [client.start(ECHO, (), "") for _ in range(2)]
    client.take_output()
    for piece in _pieces(data):
        peer.send(piece)
        peer.advance(1.0)
        client.receive(piece)
        client.take_output()
    assert min(peer.connection.buffered_request_bytes, peer.connection.queued_bytes) >= 0
    assert not client.closed or all(call.code is not None for call in calls)


def _http2_seeds() -> list[bytes]:
    seeds, message = [], grpc.frame_message(b"message")
    zipped = zlib.compress(b"message", wbits=31)
    extras = [], [("grpc-timeout", "5S"), ("token", "t")], [("grpc-encoding", "gzip")]
    bodies = message, message * 2, b"\1" + len(zipped).to_bytes(4, "big") + zipped
    for path in (ECHO, LATER, CHAT):
        for extra, body in zip(extras, bodies, strict=True):
            peer = Peer()
            stream, head = peer.start_call(path, extra)
            sent = head + data_frame(stream, body, end_stream=True) + frames.ping_frame(bytes(8))
            peer.send(sent)
            more = frames.window_update_frame(0, 9) + frames.rst_stream_frame(stream, 8)
            seeds += [sent + CUT + more, peer.output + frames.goaway_frame(1, 0)]
    return seeds


def header_blocks(data: bytes) -> None:
    ours, theirs = HpackDecoder(1 << 16), hpack.Decoder(1 << 16)
    with suppress(HpackError):
        HpackDecoder(16).skip(data)
    with suppress(HpackError, HeaderListTooLargeError, hpack.HPACKError):
        for block in _pieces(data):
            found = [(n.encode("latin-1"), v.encode("latin-1")) for n, v, _ in ours.decode(block)]
            assert found == [tuple(field) for field in theirs.decode(block, raw=True)]


def _header_seeds() -> list[bytes]:
    encoder, fields = hpack.Encoder(), request_headers(ECHO, [("token", "t" * 200)])
    return [CUT.join(encoder.encode(fields, huffman) for huffman in (True, False, True))]


def http1(data: bytes) -> None:
    parser = RequestParser(HttpLimits(max_head_bytes=512, max_body_bytes=256))
    with suppress(BadRequestError):
        for piece in _pieces(data):
            parser.feed(piece)
            while request := parser.next():
                assert len(request[1]) <= 256
            parser.take_continue()


def _http1_seeds() -> list[bytes]:
    post = b"POST /v3/kv/put?a=%20b HTTP/1.1\r\nHost: h\r\n"
    return [
        b"GET http://h/health HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        (post + b"Content-Length: 2\r\n\r\n{}" + CUT) * 3,
        post + b"Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n||2\r\n{}\r\n0\r\n\r\n",
    ]


def requests(data: bytes) -> None:
    for kind in DECODERS:
        check_decoding(kind, data)


def _request_seeds() -> list[bytes]:
    put = rpc.PutRequest(key=b"k", value=b"v" * 130, lease=7, prev_kv=True)
    read = rpc.RangeRequest(key=b"k", range_end=b"l", limit=5, revision=3, keys_only=True)
    delete = rpc.DeleteRangeRequest(key=b"k", prev_kv=True)
    txn = rpc.TxnRequest(
        compare=[rpc.Compare(key=b"k", target=rpc.Compare.MOD, mod_revision=300)],
        success=[rpc.RequestOp(request_put=put), rpc.RequestOp(request_delete_range=delete)],
        failure=[rpc.RequestOp(request_range=read)],
    )
    nested = rpc.TxnRequest(success=[rpc.RequestOp(request_txn=txn)])
    return [each.SerializeToString() for each in (put, read, delete, txn, nested)]


# The log and archives: as they are, and with right checksums around the input


def log(data: bytes) -> None:
    for segment in (data, _segment(data)):
        files, directory = MemoryFileSystem(), Path("/wal")
        Wal.create(directory, b"", filesystem=files, segment_bytes=4096).close()
        files.replace_content(directory / files.list_dir(directory)[0], segment)
        with suppress(WalError):
            Wal.open(directory, filesystem=files, segment_bytes=4096)[0].close()


def _segment(data: bytes) -> bytes:
    """A frame for each piece: its first byte is the kind."""
    out: list[bytes] = []
    encoder = FrameEncoder.start(SegmentHead(0, 1, 0), 0, out)
    for piece in filter(None, _pieces(data)):
        encoder._frame(piece[0], piece[1:], b"", sum(map(len, out)), out)
    return b"".join(out)


def _log_seeds() -> list[bytes]:
    numbers = struct.pack("<3Q", 1, 1, 1)
    payloads = b"member", numbers, numbers[:16], numbers[:17] + b"entry"
    seeds = [CUT.join(b"%c%b" % (kind, each) for each in payloads) for kind in range(2, 7)]
    seeds += [b"%c%b" % (kind, each) for kind in range(2, 7) for each in payloads]
    return seeds + [_segment(each) for each in seeds]


_KEY = bytes(32)


def archive(data: bytes) -> None:
    for keys in ((), (_KEY,)):
        with suppress(ArchiveError):
            sum(map(len, container.unpack(_pieces(data), "name", keys)))
    for version in (1, 2):
        with suppress(ValueError):
            Changes.decode(data, version)


def _archive_seeds() -> list[bytes]:
    table = TableChange(2, "lease", b"key", b"value")
    changes = Changes([1 << 30], [b"\x12\x03\x0a\x01k"], [table])
    seeds = [b"".join(changes.encode(version)) for version in (1, 2)]
    return seeds + [
        b"".join(container.pack(seeds, "name", key, compress=compress, version=version))
        for key in (None, _KEY)
        for compress in (True, False)
        for version in (1, 2)
    ]


# Stores: the input is a list of changes to a small, valid file


@cache
def _stores() -> tuple[bytes, bytes]:
    """A store with branch and overflow pages and all tables, in our format and in etcd's."""
    with tempfile.TemporaryDirectory() as home:
        with pykvd.serve(data_dir=home, port=None) as server:
            client = server.client()
            client.auth.add_role("role")
            client.auth.add_user("user", None)
            lease = client.lease(600)
            for number in range(60):
                client.put(f"k{number % 40}", bytes(100 if number else 6000), lease=lease)
            client.delete("k1")
            client.compact(5)
        (store,) = Path(home).glob("member/db/*/data.mdb")
        converted = io.BytesIO()
        write_database(store, converted, lambda _: None)
        return store.read_bytes(), converted.getvalue()


_CHANGE = struct.Struct("<HHB")


@contextmanager
def _changed(content: bytes, data: bytes) -> Iterator[Path]:
    changed = bytearray(content)
    for page, offset, byte in _CHANGE.iter_unpack(data[: len(data) - len(data) % _CHANGE.size]):
        changed[(page * 4096 + offset % 4096) % len(changed)] = byte
    with memory_directory() as home:
        (home / "file").write_bytes(changed)
        yield home / "file"


def lmdb_pages(data: bytes) -> None:
    """LMDB itself must bear every file that passes our check; salvage must bear the others."""
    with _changed(_stores()[0], data) as file:
        try:
            check_file(file)
        except (DamagedError, NewerFormatError):
            with suppress(RestoreError):
                salvage(file, file.with_name("salvaged"))
        else:
            examine(file)


def bbolt(data: bytes) -> None:
    with _changed(_stores()[1], data) as file, suppress(BoltError):
        database = EtcdDatabase(file)
        try:
            database.newest(), database.hash(), database.storage_version
            (file.parent / "store").mkdir()
            fill_store(database, file.parent / "store", lambda _: None)
        finally:
            database.close()


def _store_seeds() -> list[bytes]:
    heads_and_ends = 8, 10, 12, 16, 20, 24, 4070, 4090
    return [b"", *(_CHANGE.pack(page, at, 3) for page in range(12) for at in heads_and_ends)]


# pykvctl import


def key_files(data: bytes) -> None:
    for form in ("", *keyfiles.READ_FORMATS):
        with suppress(keyfiles.KeyFileError):
            pairs = [pair[:2] for pair in keyfiles.read_pairs(io.BytesIO(data), form)]
            if form in keyfiles.FORMATS and len(dict(pairs)) == len(pairs):
                text = "".join(keyfiles.write_pairs(pairs, form))
                again = keyfiles.read_pairs(io.BytesIO(text.encode()), form)
                assert [pair[:2] for pair in again] == pairs


def _key_file_seeds() -> list[bytes]:
    pairs = [(b"/a", b"one\ntwo\n"), (b"\xff", b"\0'\"")]
    texts = ["".join(keyfiles.write_pairs(pairs, form)) for form in keyfiles.FORMATS]
    texts += ["%YAML 1.1\n---\na: &x 1\nb: *x\nc: >\n  d\n? e\n: !!str [f]\n", '{"a": -1.5e3}']
    texts += ['{"header": {}, "kvs": [{"key": "YQ==", "value": "YQ==", "lease": 1}], "count": 1}']
    texts += ['[{"key": "a", "flags": 0, "value": "YQ=="}]']
    return [*(each.encode() for each in texts), texts[0].encode("utf-16")]


TARGETS = {
    "http2": Target(http2, _http2_seeds),
    "hpack": Target(header_blocks, _header_seeds),
    "http1": Target(http1, _http1_seeds),
    "requests": Target(requests, _request_seeds),
    "wal": Target(log, _log_seeds),
    "lmdb": Target(lmdb_pages, _store_seeds),
    "bbolt": Target(bbolt, _store_seeds),
    "archive": Target(archive, _archive_seeds),
    "import": Target(key_files, _key_file_seeds),
}
