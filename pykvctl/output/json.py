"""JSON output: messages field by field as Go encodes them, and etcdctl's hand-made shapes.

Fields keep the order of the message definition, zero values are left out, bytes are base64, numbers
are numbers even beyond 53 bits.
"""

import json
from binascii import b2a_base64
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any

from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus, Printer
from pykvd.common.gotext.durations import format_duration
from pykvd.pb import kv_pb2
from pykvd.pb.fields import is_repeated

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvctl.connection.watcher import WatchUpdate
    from pykvctl.output.printer import MemberChange
    from pykvd.client.values import KeyValue
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import rpc_pb2 as rpc

Json = dict[str, Any]

# Escape as Go's JSON encoder does: the characters that could end an HTML script element, and the
# two line separators that JavaScript refuses.
_ESCAPES = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
    # Unlike Go, also escape U+007F to U+009F: JSON allows these control characters in strings, but
    # terminals obey them.
    | {chr(code): f"\\u{code:04x}" for code in range(0x7F, 0xA0)}
)
_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_PAIR_FIELDS = (
    b'"key":"%b"',
    b'"create_revision":%d',
    b'"mod_revision":%d',
    b'"version":%d',
    b'"value":"%b"',
    b'"lease":%d',
)
#: The JSON template of the most common key-value pair, which has every field but a lease.
_USUAL_PAIR = b"{%b}" % b",".join(_PAIR_FIELDS[:-1])


def dumps(value: object) -> str:
    """Encode a value as one line of compact JSON, with Go's escapes."""
    return _ENCODER.encode(value).translate(_ESCAPES)


def _set_fields(message: "Message") -> Iterator[tuple[Any, Any]]:
    """Descriptor and content of each field that is set, in the order of the definition."""
    for field in message.DESCRIPTOR.fields:
        content = getattr(message, field.name)
        if message.HasField(field.name) if field.has_presence else content:
            yield field, content


def to_json(message: "Message") -> Json:
    """A message as nested dictionaries, zero values left out."""
    result: Json = {}
    for field, content in _set_fields(message):
        value = _value(field, content)
        if field.containing_oneof is not None:
            # Go's encoder wraps the field of a protobuf oneof in an object named after the oneof.
            result[field.containing_oneof.name.title()] = {field.name: value}
        else:
            result[field.name] = value
    return result


def _value(field: Any, content: Any) -> Any:
    if is_repeated(field):
        return [_scalar(field, item) for item in content]
    return _scalar(field, content)


def _scalar(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return to_json(value)
    if isinstance(value, bytes):
        return base64(value)
    return value


def base64(data: bytes) -> str:
    """Encode bytes as standard base64 text with padding."""
    return b2a_base64(data, newline=False).decode()


def _message_pieces(message: "Message") -> Iterator[bytes]:
    """`dumps(to_json(message))` in pieces, without a dictionary for each pair."""
    yield b"{"
    for number, (field, content) in enumerate(_set_fields(message)):
        if number:
            yield b","
        union = field.containing_oneof
        if union is not None:
            yield f'"{union.name.title()}":{{'.encode()
        yield f'"{field.name}":'.encode()
        if field.message_type is None:
            yield dumps(_value(field, content)).encode()
        elif is_repeated(field):
            yield from _list_pieces(content)
        else:
            yield from _message_pieces(content)
        if union is not None:
            yield b"}"
    yield b"}"


def _list_pieces(messages: Iterable["Message"]) -> Iterator[bytes]:
    yield b"["
    comma = b""
    for message in messages:
        if isinstance(message, kv_pb2.KeyValue):
            yield comma + encode_pair(message)
        else:
            yield comma
            yield from _message_pieces(message)
        comma = b","
    yield b"]"


def encode_pair(pair: kv_pb2.KeyValue) -> bytes:
    """`dumps(to_json(pair))`, several times as fast; base64 and numbers need no escapes."""
    key = b2a_base64(pair.key, newline=False)
    value = b2a_base64(pair.value, newline=False)
    created = pair.create_revision
    modified = pair.mod_revision
    version = pair.version
    lease = pair.lease
    if key and created and modified and version and value and not lease:
        return _USUAL_PAIR % (key, created, modified, version, value)
    contents = (key, created, modified, version, value, lease)
    fields = [form % each for form, each in zip(_PAIR_FIELDS, contents, strict=True) if each]
    return b"{%b}" % b",".join(fields)


def _encode_event(event: kv_pb2.Event) -> bytes:
    fields = [b'"type":%d' % event.type] if event.type else []
    if event.HasField("kv"):
        fields.append(b'"kv":' + encode_pair(event.kv))
    if event.HasField("prev_kv"):
        fields.append(b'"prev_kv":' + encode_pair(event.prev_kv))
    return b"{%b}" % b",".join(fields)


class JsonPrinter(Printer):
    """Prints each response as one line of JSON."""

    def _print(self, value: object) -> None:
        self.streams.line(dumps(value))

    def message(self, message: "Message") -> None:
        """Print any protobuf message as one line of JSON."""
        self.streams.write_pieces(chain(_message_pieces(message), [b"\n"]))

    def watch(self, update: "WatchUpdate") -> None:
        """Print a watch update in etcdctl's shape: capitalised top-level keys, with zero values."""
        response = update.response
        events = b",".join(map(_encode_event, response.events)).decode()
        # Print the update in one write, because the watches of `watch -i` print from their own
        # threads.
        self.streams.line(
            f'{{"Header":{dumps(to_json(response.header))},"Events":[{events}],'
            f'"CompactRevision":{response.compact_revision},'
            f'"Canceled":{dumps(response.canceled)},"Created":false}}'
        )

    def lease_grant(self, response: "rpc.LeaseGrantResponse") -> None:
        """Print the header's fields and the new lease, zero values included, as one object."""
        lease = {"ID": response.ID, "TTL": response.TTL, "Error": response.error}
        self._print(to_json(response.header) | lease)

    def lease_keep_alive(self, response: "rpc.LeaseKeepAliveResponse") -> None:
        """Print the header's fields and the lease's ID and TTL in one object."""
        self._print(to_json(response.header) | {"ID": response.ID, "TTL": response.TTL})

    def lease_time_to_live(self, response: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:  # noqa: ARG002
        """Print the header's fields and the lease, under lower-case names, in one object."""
        lease = {
            "id": response.ID,
            "ttl": response.TTL,
            "granted-ttl": response.grantedTTL,
            "keys": [base64(key) for key in response.keys] or None,
        }
        self._print(to_json(response.header) | lease)

    def lease_list(self, response: "rpc.LeaseLeasesResponse") -> None:
        """Print the header's fields and the list of lease IDs in one object."""
        leases = {"leases": [{"id": lease.ID} for lease in response.leases]}
        self._print(to_json(response.header) | leases)

    def member_list(self, response: "rpc.MemberListResponse | MemberChange") -> None:
        """Print the member list; with `--hex` in another shape, with IDs as hexadecimal strings."""
        if not self.hex:
            self.message(response)
            return
        self._print(
            {"header": _hex_header(response), "members": list(map(_hex_member, response.members))}
        )

    def member_add(self, name: str, peer_urls: str, response: "rpc.MemberAddResponse") -> None:
        """Print the response; with `--hex` in the shape of the member list, plus the new member."""
        if not self.hex:
            super().member_add(name, peer_urls, response)
            return
        member = _hex_member(response.member)
        members = list(map(_hex_member, response.members))
        self._print({"header": _hex_header(response), "member": member, "members": members})

    def member_change(self, member_id: int, done: str, response: "MemberChange") -> None:
        """Print the response; with `--hex` in the shape of the member list."""
        if self.hex:
            self.member_list(response)
        else:
            super().member_change(member_id, done, response)

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:
        """Print a JSON list with the health of each endpoint."""
        self._print([_health(item) for item in items])

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:
        """Print a JSON list with the status of each endpoint, or `null` if none responded."""
        self._print(
            [{"Endpoint": item.endpoint, "Status": to_json(item.status)} for item in items] or None
        )

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:
        """Print a JSON list with the hash of each endpoint."""
        self._print(
            [{"Endpoint": item.endpoint, "HashKV": to_json(item.response)} for item in items]
        )

    def snapshot_status(self, status: "SnapshotStatus") -> None:
        """Print a snapshot's status as one object that includes zero values."""
        self._print(
            {
                "hash": status.hash,
                "revision": status.revision,
                "totalKey": status.total_keys,
                "totalSize": status.total_size,
                "version": status.version,
            }
        )

    def snapshot_hash(self, result: "SnapshotHash") -> None:
        """Print a snapshot's hash and revisions as one object that includes zero values."""
        self._print(
            {
                "hash": result.hash,
                "hashRevision": result.revision,
                "compactRevision": result.compact_revision,
            }
        )

    def report(self, lines: Iterable[str], value: object) -> None:  # noqa: ARG002
        """Print `value` as one line of JSON; the text `lines` are for the simple format."""
        self._print(value)


def _hex_header(response: "MemberChange | rpc.MemberListResponse | rpc.MemberAddResponse") -> Json:
    header = to_json(response.header)
    return header | {name: f"{header.get(name, 0):x}" for name in ("cluster_id", "member_id")}


def _hex_member(member: "rpc.Member") -> Json:
    return {
        "ID": f"{member.ID:x}",
        "name": member.name,
        "peerURLs": list(member.peerURLs),
        "clientURLs": list(member.clientURLs) or None,
    }


def _health(item: EndpointHealth) -> Json:
    took = format_duration(item.took)
    result: Json = {"endpoint": item.endpoint, "health": item.healthy, "took": took}
    return result | ({"error": item.error} if item.error else {})


def pair_to_json(pair: "KeyValue | None", *, keys_only: bool) -> object:
    """Convert a `KeyValue` of `pykvd.client` to the JSON shape of the protobuf message."""
    if pair is None:
        return None
    return to_json(kv_pb2.KeyValue(**(pair._replace(value=b"") if keys_only else pair)._asdict()))
