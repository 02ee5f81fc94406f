from pykvd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class QuotaSetRequest(_message.Message):
    __slots__ = ("prefix", "max_bytes", "max_keys", "warn")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_KEYS_FIELD_NUMBER: _ClassVar[int]
    WARN_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    max_bytes: int
    max_keys: int
    warn: bool
    def __init__(self, prefix: _Optional[bytes] = ..., max_bytes: _Optional[int] = ..., max_keys: _Optional[int] = ..., warn: _Optional[bool] = ...) -> None: ...

class QuotaSetResponse(_message.Message):
    __slots__ = ("header", "quota")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    quota: Quota
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., quota: _Optional[_Union[Quota, _Mapping]] = ...) -> None: ...

class QuotaDeleteRequest(_message.Message):
    __slots__ = ("prefix",)
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    def __init__(self, prefix: _Optional[bytes] = ...) -> None: ...

class QuotaDeleteResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class QuotaListRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class QuotaListResponse(_message.Message):
    __slots__ = ("header", "quotas")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("prefix", "max_bytes", "max_keys", "warn", "used_bytes", "used_keys", "counting", "use_hidden")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_KEYS_FIELD_NUMBER: _ClassVar[int]
    WARN_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    USED_KEYS_FIELD_NUMBER: _ClassVar[int]
    COUNTING_FIELD_NUMBER: _ClassVar[int]
    USE_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    max_bytes: int
    max_keys: int
    warn: bool
    used_bytes: int
    used_keys: int
    counting: bool
    use_hidden: bool
    def __init__(self, prefix: _Optional[bytes] = ..., max_bytes: _Optional[int] = ..., max_keys: _Optional[int] = ..., warn: _Optional[bool] = ..., used_bytes: _Optional[int] = ..., used_keys: _Optional[int] = ..., counting: _Optional[bool] = ..., use_hidden: _Optional[bool] = ...) -> None: ...

class QuotaCountRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
