from pykvd.pb import kv_pb2 as _kv_pb2
from pykvd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FillRequest(_message.Message):
    __slots__ = ("action", "session", "revision", "data", "offset", "more")
    class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        BEGIN: _ClassVar[FillRequest.Action]
        REPEAT: _ClassVar[FillRequest.Action]
        FINISH: _ClassVar[FillRequest.Action]
    BEGIN: FillRequest.Action
    REPEAT: FillRequest.Action
    FINISH: FillRequest.Action
    ACTION_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    action: FillRequest.Action
    session: int
    revision: int
    data: bytes
    offset: int
    more: bool
    def __init__(self, action: _Optional[_Union[FillRequest.Action, str]] = ..., session: _Optional[int] = ..., revision: _Optional[int] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., more: _Optional[bool] = ...) -> None: ...

class FillResponse(_message.Message):
    __slots__ = ("header", "max_data_bytes")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MAX_DATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    max_data_bytes: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., max_data_bytes: _Optional[int] = ...) -> None: ...

class Changes(_message.Message):
    __slots__ = ("grants", "events", "revokes", "compact_revision")
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    REVOKES_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    grants: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.LeaseGrantRequest]
    events: _containers.RepeatedCompositeFieldContainer[_kv_pb2.Event]
    revokes: _containers.RepeatedScalarFieldContainer[int]
    compact_revision: int
    def __init__(self, grants: _Optional[_Iterable[_Union[_rpc_pb2.LeaseGrantRequest, _Mapping]]] = ..., events: _Optional[_Iterable[_Union[_kv_pb2.Event, _Mapping]]] = ..., revokes: _Optional[_Iterable[int]] = ..., compact_revision: _Optional[int] = ...) -> None: ...
