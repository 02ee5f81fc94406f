from pykvd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BeginRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Ticket(_message.Message):
    __slots__ = ("epoch", "since", "level", "time_ns")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    since: int
    level: int
    time_ns: int
    def __init__(self, epoch: _Optional[int] = ..., since: _Optional[int] = ..., level: _Optional[int] = ..., time_ns: _Optional[int] = ...) -> None: ...

class WriteRequest(_message.Message):
    __slots__ = ("epoch", "since", "writer", "sequence", "doubted", "request", "leases", "increment", "pick", "max_bytes", "spare_room", "refuse_holders", "deletions", "take")
    class Pick(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NONE: _ClassVar[WriteRequest.Pick]
        BY_KEY: _ClassVar[WriteRequest.Pick]
        BY_MOD_REVISION: _ClassVar[WriteRequest.Pick]
    NONE: WriteRequest.Pick
    BY_KEY: WriteRequest.Pick
    BY_MOD_REVISION: WriteRequest.Pick
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    WRITER_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DOUBTED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    PICK_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    SPARE_ROOM_FIELD_NUMBER: _ClassVar[int]
    REFUSE_HOLDERS_FIELD_NUMBER: _ClassVar[int]
    DELETIONS_FIELD_NUMBER: _ClassVar[int]
    TAKE_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    since: int
    writer: bytes
    sequence: int
    doubted: bool
    request: bytes
    leases: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.LeaseGrantRequest]
    increment: bool
    pick: WriteRequest.Pick
    max_bytes: int
    spare_room: bool
    refuse_holders: bool
    deletions: int
    take: Take
    def __init__(self, epoch: _Optional[int] = ..., since: _Optional[int] = ..., writer: _Optional[bytes] = ..., sequence: _Optional[int] = ..., doubted: _Optional[bool] = ..., request: _Optional[bytes] = ..., leases: _Optional[_Iterable[_Union[_rpc_pb2.LeaseGrantRequest, _Mapping]]] = ..., increment: _Optional[bool] = ..., pick: _Optional[_Union[WriteRequest.Pick, str]] = ..., max_bytes: _Optional[int] = ..., spare_room: _Optional[bool] = ..., refuse_holders: _Optional[bool] = ..., deletions: _Optional[int] = ..., take: _Optional[_Union[Take, _Mapping]] = ...) -> None: ...

class Take(_message.Message):
    __slots__ = ("count", "finished", "before")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    count: int
    finished: _containers.RepeatedScalarFieldContainer[bytes]
    before: bytes
    def __init__(self, count: _Optional[int] = ..., finished: _Optional[_Iterable[bytes]] = ..., before: _Optional[bytes] = ...) -> None: ...
