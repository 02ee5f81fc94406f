"""Exit codes of the command line and the exceptions that carry them.

Every failure a user can cause ends here: commands raise, `dispatch.run` prints one line and
returns the code. Nothing below it writes an error line or exits the process by itself.
"""

import re
from enum import IntEnum
from typing import TYPE_CHECKING

from pykvd.common.gotext.quoting import visible
from pykvd.common.hints import REPLACE_CLIENT
from pykvd.common.platforms import server_refusal
from pykvd.common.status import DEADLINE, Code

if TYPE_CHECKING:
    from pykvd.client.errors import EtcdError


class ExitCode(IntEnum):
    """Exit statuses; scripts written for etcdctl test for these numbers."""

    SUCCESS = 0
    ERROR = 1
    BAD_CONNECTION = 2
    INVALID_INPUT = 3
    BAD_FEATURE = 4
    INTERRUPTED = 5
    #: The store has answered, and the answer is no. No error has this status, nor has etcdctl.
    NO = 10
    BAD_ARGUMENTS = 128


class CommandError(Exception):
    """A command's failure, printed as `Error: TEXT` with an optional hint below it.

    `hint` is for errors whose text is too general for an entry in the table `HINTS`.
    """

    def __init__(self, text: str, exit_code: int = ExitCode.ERROR, hint: str = "") -> None:
        super().__init__(text)
        self.exit_code = exit_code
        self.hint = hint


class BadArgumentsError(CommandError):
    """Wrong arguments of a command."""

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text, ExitCode.BAD_ARGUMENTS, hint)


class ReportedError(Exception):
    """A failure whose text the command has written already; only the status is left."""

    def __init__(self, exit_code: ExitCode = ExitCode.ERROR) -> None:
        super().__init__(exit_code)
        self.exit_code = exit_code


class RequestError(Exception):
    """A request that failed: `code` is the gRPC code in CamelCase, `details` its description.

    The description is from the server, so control characters in it are escaped.
    """

    def __init__(self, code: str, details: str) -> None:
        super().__init__(code, details)
        self.code = code
        self.details = details

    def __str__(self) -> str:
        """The text clients show: texts of the API stand alone, others keep the gRPC form."""
        if self.code == "DeadlineExceeded":
            return DEADLINE
        if self.details.startswith("etcdserver: ") and not _is_unmapped(self.details):
            return visible(self.details)
        return self.grpc_text

    @property
    def is_unanswered(self) -> bool:
        """Whether the call has failed as it would in a cluster without a leader."""
        return self.code in {"DeadlineExceeded", "Unavailable"}

    def is_a(self, *kinds: type[Exception]) -> bool:
        """Whether this error corresponds to one of the given classes of `pykvd.client.errors`."""
        return issubclass(self.kind, kinds)

    @property
    def kind(self) -> "type[EtcdError]":
        """The class of `pykvd.client.errors` that corresponds to this error."""
        # Import late, so that pykvctl starts without loading the client library.
        from pykvd.client import errors  # noqa: PLC0415
        from pykvd.client.core.failures import kind_of  # noqa: PLC0415

        name = re.sub(r"\B(?=[A-Z][a-z])", "_", self.code).upper()
        code = Code.CANCELLED if name == "CANCELED" else Code[name]
        return kind_of(errors.from_status(code, self.details))

    @property
    def grpc_text(self) -> str:
        """The error in gRPC's full form: `rpc error: code = CODE desc = DESCRIPTION`."""
        return f"rpc error: code = {self.code} desc = {visible(self.details)}"


class UnreachedError(RequestError):
    """No server took the request before its deadline; `reason` is that of the last attempt."""

    def __init__(self, reason: str) -> None:
        super().__init__("DeadlineExceeded", f"latest balancer error: {reason}")


def needs_package(error: ImportError) -> str:
    """The error text for a command that needs a module which Python or `pykvd-client` lacks."""
    # Import late, because this module loads `logging`, which would slow down every start.
    from pykvd.common.optional import remedy  # noqa: PLC0415

    if not isinstance(error, ModuleNotFoundError) or remedy(error):
        return remedy(error) or str(error)
    if not (error.name or "").startswith("pykvd"):
        return f'{error}: in a checkout of pykvd, run `pip install "./packaging/client[pykvctl]"`'
    # On a platform where the server cannot run, say so instead of advising to install pykvd. The
    # exception is --discovery-srv, whose module `pykvd.cluster` works there too.
    if (refusal := server_refusal("this command")) and error.name != "pykvd.cluster":
        return refusal
    return f"this needs {error.name}, which pykvd-client lacks: {REPLACE_CLIENT}"


def _is_unmapped(text: str) -> bool:
    """Whether etcd's own client has no typed error for a text of the API."""
    # Import late, so that pykvctl starts without loading the client library.
    from pykvd.client import errors  # noqa: PLC0415

    return text in {
        errors.InvalidClientAPIVersion.text,
        errors.PermissionNotGiven.text,
        errors.RequestCanceled.text,
        errors.TimedOutAppliedIndex.text,
        errors.WatchCanceled.text,
    }
