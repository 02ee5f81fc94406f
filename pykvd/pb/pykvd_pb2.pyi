from pykvd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RevisionAtRequest(_message.Message):
    __slots__ = ("time_ns",)
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    time_ns: int
    def __init__(self, time_ns: _Optional[int] = ...) -> None: ...

class RevisionAtResponse(_message.Message):
    __slots__ = ("header", "revision", "time_ns", "compact_revision")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    revision: int
    time_ns: int
    compact_revision: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., revision: _Optional[int] = ..., time_ns: _Optional[int] = ..., compact_revision: _Optional[int] = ...) -> None: ...

class TimesRequest(_message.Message):
    __slots__ = ("revisions",)
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, revisions: _Optional[_Iterable[int]] = ...) -> None: ...

class TimesResponse(_message.Message):
    __slots__ = ("header", "times_ns", "now_ns")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TIMES_NS_FIELD_NUMBER: _ClassVar[int]
    NOW_NS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    times_ns: _containers.RepeatedScalarFieldContainer[int]
    now_ns: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., times_ns: _Optional[_Iterable[int]] = ..., now_ns: _Optional[int] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("key", "before_revision", "limit")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BEFORE_REVISION_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    before_revision: int
    limit: int
    def __init__(self, key: _Optional[bytes] = ..., before_revision: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("header", "changes", "more", "compact_revision", "restores")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    RESTORES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    more: bool
    compact_revision: int
    restores: _containers.RepeatedCompositeFieldContainer[Restore]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., more: _Optional[bool] = ..., compact_revision: _Optional[int] = ..., restores: _Optional[_Iterable[_Union[Restore, _Mapping]]] = ...) -> None: ...

class Restore(_message.Message):
    __slots__ = ("backup_revision", "revision")
    BACKUP_REVISION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    backup_revision: int
    revision: int
    def __init__(self, backup_revision: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("revision", "deleted", "time_ns")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    deleted: bool
    time_ns: int
    def __init__(self, revision: _Optional[int] = ..., deleted: _Optional[bool] = ..., time_ns: _Optional[int] = ...) -> None: ...

class DeletedRequest(_message.Message):
    __slots__ = ("key", "range_end", "limit")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    limit: int
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class DeletedResponse(_message.Message):
    __slots__ = ("header", "keys", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    keys: _containers.RepeatedCompositeFieldContainer[DeletedKey]
    next: bytes
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., keys: _Optional[_Iterable[_Union[DeletedKey, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class DeletedKey(_message.Message):
    __slots__ = ("key", "revision", "time_ns")
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    revision: int
    time_ns: int
    def __init__(self, key: _Optional[bytes] = ..., revision: _Optional[int] = ..., time_ns: _Optional[int] = ...) -> None: ...

class NamesRequest(_message.Message):
    __slots__ = ("prefix", "separator", "start", "limit", "revision")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    separator: bytes
    start: bytes
    limit: int
    revision: int
    def __init__(self, prefix: _Optional[bytes] = ..., separator: _Optional[bytes] = ..., start: _Optional[bytes] = ..., limit: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class NamesResponse(_message.Message):
    __slots__ = ("header", "names", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    names: _containers.RepeatedCompositeFieldContainer[Name]
    next: bytes
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., names: _Optional[_Iterable[_Union[Name, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class Name(_message.Message):
    __slots__ = ("path", "keys", "mod_revision", "leased")
    PATH_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    path: bytes
    keys: int
    mod_revision: int
    leased: bool
    def __init__(self, path: _Optional[bytes] = ..., keys: _Optional[int] = ..., mod_revision: _Optional[int] = ..., leased: _Optional[bool] = ...) -> None: ...

class CodesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CodesResponse(_message.Message):
    __slots__ = ("header", "codes")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CODES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    codes: _containers.RepeatedCompositeFieldContainer[NameCode]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., codes: _Optional[_Iterable[_Union[NameCode, _Mapping]]] = ...) -> None: ...

class NameCode(_message.Message):
    __slots__ = ("code", "name")
    CODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    code: str
    name: str
    def __init__(self, code: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class MembersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MembersResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[MemberStatus]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[MemberStatus, _Mapping]]] = ...) -> None: ...

class MemberStatus(_message.Message):
    __slots__ = ("member", "status", "version", "error", "build", "level", "highest_level", "holds_level", "log_stalled", "console_url")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    BUILD_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HOLDS_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LOG_STALLED_FIELD_NUMBER: _ClassVar[int]
    CONSOLE_URL_FIELD_NUMBER: _ClassVar[int]
    member: _rpc_pb2.Member
    status: _rpc_pb2.StatusResponse
    version: str
    error: str
    build: str
    level: int
    highest_level: int
    holds_level: bool
    log_stalled: bool
    console_url: str
    def __init__(self, member: _Optional[_Union[_rpc_pb2.Member, _Mapping]] = ..., status: _Optional[_Union[_rpc_pb2.StatusResponse, _Mapping]] = ..., version: _Optional[str] = ..., error: _Optional[str] = ..., build: _Optional[str] = ..., level: _Optional[int] = ..., highest_level: _Optional[int] = ..., holds_level: _Optional[bool] = ..., log_stalled: _Optional[bool] = ..., console_url: _Optional[str] = ...) -> None: ...

class RecentRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RecentResponse(_message.Message):
    __slots__ = ("header", "step_seconds", "samples", "elections")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    ELECTIONS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    step_seconds: int
    samples: _containers.RepeatedCompositeFieldContainer[Sample]
    elections: _containers.RepeatedCompositeFieldContainer[Election]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., step_seconds: _Optional[int] = ..., samples: _Optional[_Iterable[_Union[Sample, _Mapping]]] = ..., elections: _Optional[_Iterable[_Union[Election, _Mapping]]] = ...) -> None: ...

class Sample(_message.Message):
    __slots__ = ("time_ns", "reads", "writes", "db_size")
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    DB_SIZE_FIELD_NUMBER: _ClassVar[int]
    time_ns: int
    reads: Load
    writes: Load
    db_size: int
    def __init__(self, time_ns: _Optional[int] = ..., reads: _Optional[_Union[Load, _Mapping]] = ..., writes: _Optional[_Union[Load, _Mapping]] = ..., db_size: _Optional[int] = ...) -> None: ...

class Load(_message.Message):
    __slots__ = ("requests", "median_us", "slowest_us")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    MEDIAN_US_FIELD_NUMBER: _ClassVar[int]
    SLOWEST_US_FIELD_NUMBER: _ClassVar[int]
    requests: int
    median_us: int
    slowest_us: int
    def __init__(self, requests: _Optional[int] = ..., median_us: _Optional[int] = ..., slowest_us: _Optional[int] = ...) -> None: ...

class Election(_message.Message):
    __slots__ = ("time_ns", "leader", "name", "term")
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    time_ns: int
    leader: int
    name: str
    term: int
    def __init__(self, time_ns: _Optional[int] = ..., leader: _Optional[int] = ..., name: _Optional[str] = ..., term: _Optional[int] = ...) -> None: ...

class LogRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class LogResponse(_message.Message):
    __slots__ = ("header", "lines", "silent")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LINES_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    lines: _containers.RepeatedCompositeFieldContainer[LogLine]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., lines: _Optional[_Iterable[_Union[LogLine, _Mapping]]] = ..., silent: _Optional[_Iterable[str]] = ...) -> None: ...

class LogLine(_message.Message):
    __slots__ = ("time_ns", "member", "name", "text")
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    time_ns: int
    member: int
    name: str
    text: str
    def __init__(self, time_ns: _Optional[int] = ..., member: _Optional[int] = ..., name: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class TopRequest(_message.Message):
    __slots__ = ("by", "milliseconds", "limit", "depth")
    class Grouping(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        CLIENT: _ClassVar[TopRequest.Grouping]
        USER: _ClassVar[TopRequest.Grouping]
        PREFIX: _ClassVar[TopRequest.Grouping]
    CLIENT: TopRequest.Grouping
    USER: TopRequest.Grouping
    PREFIX: TopRequest.Grouping
    BY_FIELD_NUMBER: _ClassVar[int]
    MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    by: TopRequest.Grouping
    milliseconds: int
    limit: int
    depth: int
    def __init__(self, by: _Optional[_Union[TopRequest.Grouping, str]] = ..., milliseconds: _Optional[int] = ..., limit: _Optional[int] = ..., depth: _Optional[int] = ...) -> None: ...

class TopResponse(_message.Message):
    __slots__ = ("header", "milliseconds", "rows", "silent")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    milliseconds: int
    rows: _containers.RepeatedCompositeFieldContainer[Usage]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., milliseconds: _Optional[int] = ..., rows: _Optional[_Iterable[_Union[Usage, _Mapping]]] = ..., silent: _Optional[_Iterable[str]] = ...) -> None: ...

class Usage(_message.Message):
    __slots__ = ("name", "requests", "bytes", "time_us", "watches", "members")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    requests: int
    bytes: int
    time_us: int
    watches: int
    members: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., requests: _Optional[int] = ..., bytes: _Optional[int] = ..., time_us: _Optional[int] = ..., watches: _Optional[int] = ..., members: _Optional[_Iterable[str]] = ...) -> None: ...

class SlowRequestsRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class SlowRequestsResponse(_message.Message):
    __slots__ = ("header", "requests", "silent")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    requests: _containers.RepeatedCompositeFieldContainer[SlowRequest]
    silent: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., requests: _Optional[_Iterable[_Union[SlowRequest, _Mapping]]] = ..., silent: _Optional[_Iterable[str]] = ...) -> None: ...

class SlowRequest(_message.Message):
    __slots__ = ("time_ns", "member", "address", "user", "method", "request", "request_bytes", "response_bytes", "took_us", "status")
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    REQUEST_BYTES_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOOK_US_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    time_ns: int
    member: str
    address: str
    user: str
    method: str
    request: str
    request_bytes: int
    response_bytes: int
    took_us: int
    status: str
    def __init__(self, time_ns: _Optional[int] = ..., member: _Optional[str] = ..., address: _Optional[str] = ..., user: _Optional[str] = ..., method: _Optional[str] = ..., request: _Optional[str] = ..., request_bytes: _Optional[int] = ..., response_bytes: _Optional[int] = ..., took_us: _Optional[int] = ..., status: _Optional[str] = ...) -> None: ...

class LevelRequest(_message.Message):
    __slots__ = ("level", "identity", "mark", "disputed_leases")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    DISPUTED_LEASES_FIELD_NUMBER: _ClassVar[int]
    level: int
    identity: str
    mark: int
    disputed_leases: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, level: _Optional[int] = ..., identity: _Optional[str] = ..., mark: _Optional[int] = ..., disputed_leases: _Optional[_Iterable[int]] = ...) -> None: ...
