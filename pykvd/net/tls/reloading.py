"""Values that are loaded from files, and reloaded when the files change."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Generic, TypeVar

from pykvd.common.certificates import pem
from pykvd.common.files.oserrors import reason
from pykvd.common.logs import get_logger
from pykvd.net.tls.errors import TlsError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

T = TypeVar("T")

_log = get_logger("tls")


class Reloaded(Generic[T]):
    """A value loaded from files. Each `get` checks them with `stat`, and reloads after a change."""

    def __init__(
        self, paths: tuple[str, ...], load: Callable[[], T], *, keep_last_good: bool
    ) -> None:
        """Load the value with `load`, and note the state of the files. Raises TlsError.

        keep_last_good: whether to use the former value while the new files are invalid, for example
        between replacing a certificate and its key. Values that forbid something must fail instead.
        """
        self._paths = paths
        self._load = load
        self._keep_last_good = keep_last_good
        self._logged_error = ""
        #: The files that had changed when the last `get` could not load them.
        self.failed_paths: tuple[str, ...] = ()
        self._stamp = list(map(pem.stamp, paths))
        self._value = load()

    def get(self) -> T:
        """Return the value for the present files. Raises TlsError."""
        # Stat the files before reading them: if they change in between, the next call reads them
        # again.
        stamp = list(map(pem.stamp, self._paths))
        self.failed_paths = ()
        if stamp == self._stamp:
            # The files match the loaded value, perhaps because a symbolic link was switched back.
            # Forget the last error, so that it is logged again if it recurs.
            self._logged_error = ""
            return self._value
        try:
            self._value = self._load()
        except TlsError as error:
            stamps = zip(self._paths, self._stamp, stamp, strict=True)
            self.failed_paths = tuple(path for path, old, new in stamps if old != new)
            self._log_once(str(error))
            if self._keep_last_good:
                return self._value
            raise
        self._stamp = stamp
        self._logged_error = ""
        _log.info("read changed TLS files", files=self._paths)
        return self._value

    def _log_once(self, text: str) -> None:
        """Log each reason once, not for every connection."""
        if text != self._logged_error:
            self._logged_error = text
            _log.warn("changed TLS files cannot be used", files=self._paths, error=text)


def read_bytes(path: str) -> bytes:
    """The content of a file; raises TlsError with etcd's text if it cannot be read."""
    with file_errors(path):
        return pem.read_file(path)


@contextmanager
def file_errors(path: str) -> Iterator[None]:
    """Turn the errors of `pem` into TlsError, which begins with Go's text if there is one."""
    try:
        yield
    except pem.NoBlockError as error:
        if error.role == "ca":
            raise TlsError(f"tls: {path} has no certificate: {error.fault}") from None
        kind = "key" if error.role == "key" else "certificate"
        text = f"tls: failed to find any PEM data in {kind} input ({error.path}: {error.fault})"
        raise TlsError(text) from None
    except pem.PemError as error:
        raise TlsError(error.fault if error.fault == pem.MISMATCH else str(error)) from None
    except IsADirectoryError as error:
        raise TlsError(f"read {error.filename}: is a directory") from None
    except OSError as error:
        raise TlsError(f"open {error.filename or path}: {reason(error)}") from None
    except ValueError as error:
        # Opening a path that contains a null byte raises ValueError.
        raise TlsError(f"open {path}: {error}") from None
