"""The headers of a request, with the checks of RFC 9113 8.2 and 8.3."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from pykvd.common.status import DEADLINE, Code
from pykvd.net.transport import grpc
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.hpack import Field

if TYPE_CHECKING:
    from pykvd.net.transport.statistics import MethodCounters

OVERDUE: tuple[int, str] = Code.DEADLINE_EXCEEDED, DEADLINE
"""The status of a call that times out, unless its method has another one."""

_PSEUDO_HEADERS: Final = frozenset({":method", ":scheme", ":path", ":authority"})
_CONNECTION_HEADERS: Final = frozenset(
    {"connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade"}
)
_NAME_CHARACTERS: Final = frozenset("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz")
_FORBIDDEN_IN_VALUES: Final = ("\x00", "\r", "\n")


class MalformedRequestError(Exception):
    """The request is malformed: its stream is reset with `code`, the connection continues."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(code, reason)
        self.code = code


class RequestHead:
    """The checked headers of a request, shared by all requests with the same ones.

    `open` and `counts` are filled in by the dispatcher when the head is made: `open` starts a call
    of the right kind. `overdue` is the status of a call that times out.
    """

    __slots__ = (
        "_metadata",
        "content_type",
        "counts",
        "encoding",
        "fields",
        "method",
        "open",
        "overdue",
        "path",
        "target",
    )

    def __init__(self, fields: tuple[Field, ...]) -> None:
        self.fields = fields
        self.method = self.path = self.content_type = ""
        self.encoding = "identity"
        self._metadata: Mapping[str, str | bytes] | None = None
        self.open: Callable[..., Any]
        self.target: Any = None
        self.overdue = OVERDUE
        self.counts: MethodCounters
        self._check()

    def _check(self) -> None:
        """Extract the fields for routing.

        Raises MalformedRequestError for a malformed list (RFC 9113 8.2, 8.3).
        """
        pseudo: dict[str, str] = {}
        regular = False
        for name, value, _ in self.fields:
            _check_value(name, value)
            if name[:1] == ":":
                if regular or name in pseudo or name not in _PSEUDO_HEADERS:
                    raise MalformedRequestError(ErrorCode.PROTOCOL_ERROR, f"pseudo-header {name!r}")
                pseudo[name] = value
            else:
                regular = True
                _check_name(name, value)
                if name == "content-type":
                    self.content_type = value
                elif name == "grpc-encoding":
                    self.encoding = value
        self.method = pseudo.get(":method", "")
        self.path = pseudo.get(":path", "")
        if not (self.method and self.path and pseudo.get(":scheme")):
            raise MalformedRequestError(ErrorCode.PROTOCOL_ERROR, "missing pseudo-header")

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The request's metadata by name; raises ValueError if a `-bin` value is not base64."""
        if self._metadata is None:
            self._metadata = grpc.decode_metadata(self.fields)
        return self._metadata


def _check_name(name: str, value: str) -> None:
    if not name or not _NAME_CHARACTERS.issuperset(name) or name in _CONNECTION_HEADERS:
        raise MalformedRequestError(ErrorCode.PROTOCOL_ERROR, f"header {name!r}")
    if name == "te" and value != "trailers":
        raise MalformedRequestError(ErrorCode.PROTOCOL_ERROR, f"te: {value!r}")


def _check_value(name: str, value: str) -> None:
    if value and (value[0] in " \t" or value[-1] in " \t"):
        raise MalformedRequestError(
            ErrorCode.PROTOCOL_ERROR, f"white space around the value of {name!r}"
        )
    for character in _FORBIDDEN_IN_VALUES:
        if character in value:
            raise MalformedRequestError(ErrorCode.PROTOCOL_ERROR, f"control character in {name!r}")
