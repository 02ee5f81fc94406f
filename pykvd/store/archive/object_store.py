"""Stores an archive in an S3, Google Cloud Storage or Azure bucket, through `obstore`."""

import os
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

from pykvd.common.files.oserrors import reason
from pykvd.common.files.text import as_utf8
from pykvd.common.gotext.durations import SECOND, parse_duration
from pykvd.store.archive import ArchiveError, DeniedError, FullError, MissingError, StoreError
from pykvd.store.archive.credentials import hide_credentials
from pykvd.store.archive.names import Timeline
from pykvd.store.archive.stores import Data

#: The part size of an upload; S3 allows 10,000 parts, which makes 80 GB.
PART_BYTES = 8 << 20
PARTS_AT_ONCE = 2
#: Bytes of a download that are received at once; a dropped connection loses no more.
RECEIVED_BYTES = 64 << 10
#: A request to the object store fails after this long without a response, or without further bytes
#: of it.
STALL_TIMEOUT = timedelta(seconds=60)
#: The time for sending PART_BYTES. The library cannot see the progress of a request that it sends.
UPLOAD_TIMEOUT = timedelta(minutes=10)
#: Uploads use one obstore client for each of these size limits: a larger request needs a longer
#: timeout, and a client has only one timeout.
UPLOAD_SIZES = (64 << 10, 1 << 20, PART_BYTES)
#: About the size of a request that deletes 1000 objects, the most that S3 allows.
BATCH_BYTES = 256 << 10
#: The limit of the library's own retries; the archiver tries again later.
RETRY_TIMEOUT = timedelta(seconds=20)
#: Seconds to wait before successive attempts to resume a download that makes no progress.
RESUME_PAUSES_S = (0.0, 1.0, 2.0, 4.0, 8.0, 15.0)
#: Objects are deleted oldest first. After this many refusals in a row, assume that the bucket's
#: retention lock protects the newer objects too.
LOCKED_MAX = 20
_NO_TIMEOUT = timedelta(days=7)
#: Environment variables that override the provider's endpoint.
_ENDPOINTS = (
    *("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    *("GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
)
_OPTIONS = (
    *("timeout", "read_timeout", "connect_timeout", "pool_idle_timeout", "allow_http"),
    *("proxy_url", "proxy_ca_certificate", "proxy_excludes", "allow_invalid_certificates"),
)
#: Environment variables whose values go into the headers of requests.
_IN_HEADERS = (
    *("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"),
    "AZURE_STORAGE_ACCOUNT_NAME",
)
_LOCKED = re.compile(
    r"AccessDenied|403 Forbidden|ObjectLocked|WORM|[Rr]etentionPolicyNotMet|BlobImmutable"
    # Also match Azure's statuses for an object that cannot be deleted (no permission, immutable,
    # leased): within a batch it gives no text.
    r"|\(code: (?:403|409|412)\)"
)
#: Matches a request that is not permitted. S3 also responds with 403 to the download of an object
#: in cold storage; Azure has a code for that.
_DENIED = re.compile(r"403 Forbidden|401 Unauthorized|BlobArchived")
#: Matches the error codes of Ceph and MinIO for a bucket that is full. Ceph's comes with a 403.
_FULL = re.compile(r": (?:QuotaExceeded|XMinioAdminBucketQuotaExceeded|XMinioStorageFull)\b")
#: This text in an error shows that the object store supports batch deletion, and that one object
#: failed.
_ERROR_OF_A_KEY = "request failed for key"
#: Matches a unit of time as obstore spells it, such as `millis` or `minutes`, and captures its
#: beginning.
_UNIT = re.compile(r"(millis|micros|ms|us|[a-z])[a-z]*")
_SHORT_UNITS = {"millis": "ms", "micros": "us", "n": "ns"}
_NO_CHECKSUMS = re.compile(r"NotImplemented|not implemented|[Uu]nsupported.*checksum")
#: Matches the innermost cause in obstore's dump of an error.
_CAUSE = re.compile(
    r'InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)|(?:message|error): "(.+)"'
)


class ObjectStore:
    """An archive's storage in a bucket, or in a path of one; obstore finds the credentials."""

    def __init__(self, url: str) -> None:
        """Set up the clients for the bucket at `url`.

        Raises ArchiveError if the library is missing or does not understand the URL.
        """
        try:
            # Imported late, because obstore is an optional dependency.
            import obstore.exceptions  # noqa: PLC0415
            import obstore.store  # noqa: PLC0415
        except ImportError as error:
            text = f"{url} needs the package obstore ({error}): pip install obstore"
            raise ArchiveError(text) from error
        self._library: Any = obstore
        self._errors = (obstore.exceptions.BaseError, OSError)
        self._url = url
        #: Which environment variable is malformed, once obstore has panicked over it.
        self._mistake = ""
        scheme = url.partition(":")[0].lower()
        self._provider = {"s3": "AWS", "s3a": "AWS", "gs": "GOOGLE"}.get(scheme, "AZURE")
        optional = os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() == "when_required"
        self._connect(checksums=self._provider == "AWS" and not optional)

    def _connect(self, *, checksums: bool) -> None:
        """Make the clients. A bucket with Object Lock takes only uploads with `checksums`."""
        self._checksums = checksums
        #: The client for requests without a body, which include single deletions.
        self._store = self._client(self._options(_NO_TIMEOUT), batches=False)
        self._uploaders = {size: self._client(self._upload_options(size)) for size in UPLOAD_SIZES}

    def _uploader(self, size: int) -> Any:
        """Return the client for uploading `size` bytes, in parts above PART_BYTES."""
        fitting = (each for each in UPLOAD_SIZES if size <= each)
        return self._uploaders[next(fitting, PART_BYTES)]

    def _upload_options(self, size: int) -> dict[str, object]:
        """Return client options whose read timeout allows for sending `size` bytes.

        obstore's read timeout begins before a request is sent.
        """
        options = self._options(UPLOAD_TIMEOUT)
        sending = max(_duration(options["timeout"]), UPLOAD_TIMEOUT) * size / PART_BYTES
        options["read_timeout"] = sending + _duration(options["read_timeout"])
        return options

    def _options(self, timeout: timedelta) -> dict[str, object]:
        """Return the options for an obstore client; variables such as AWS_TIMEOUT win."""
        options: dict[str, object] = {"timeout": timeout, "read_timeout": STALL_TIMEOUT}
        if any(os.environ.get(name, "").lower().startswith("http://") for name in _ENDPOINTS):
            options["allow_http"] = True
        # obstore ignores its environment variables for options as soon as it is given any option,
        # so pass them on.
        for name in _OPTIONS:
            if value := os.environ.get(f"{self._provider}_{name.upper()}"):
                options[name] = value
        if self._provider == "AWS" and (bundle := os.environ.get("AWS_CA_BUNDLE")):
            options["root_certificate"] = _read_bundle(bundle)
        return options

    def _client(self, options: dict[str, object], *, batches: bool = True) -> Any:
        """Create an obstore client that deletes in `batches` or singly; Azure has no choice."""
        config: dict[str, object] = {"checksum_algorithm": "SHA256"} if self._checksums else {}
        if self._provider == "AWS" and not batches:
            config["disable_bulk_delete"] = True
        retries = {"max_retries": 3, "retry_timeout": RETRY_TIMEOUT}
        try:
            return self._library.store.from_url(
                self._url, client_options=options, retry_config=retries, **config
            )
        except (*self._errors, ValueError) as error:
            raise ArchiveError(f"{self._url}: {_explain(error)}") from None

    def list(self, directory: str = "", after: str = "") -> Iterator[tuple[str, int]]:
        """List objects. Skips foreign keys such as `a//b`, on which the library fails a page."""
        listed: set[str] = set()
        with self._failing("list"):
            try:
                for path, size in self._list(directory, after):
                    listed.add(path)
                    yield path, size
            except self._library.exceptions.InvalidPathError:
                if directory:
                    raise
                directories = self._library.list_with_delimiter(self._store)["common_prefixes"]
                for each in filter(Timeline.parse, directories):
                    yield from (item for item in self._list(each, "") if item[0] not in listed)

    def _list(self, directory: str, after: str) -> Iterator[tuple[str, int]]:
        # Start the listing at "0" to skip keys such as `a//b`: archive names begin with a digit,
        # and a second slash sorts before "0".
        offset = f"{directory}/{after or 0}" if directory else "0"
        # Ask obstore for fewer names at a time than any provider returns in one page of a listing,
        # so that each page that arrives shows as progress.
        chunks = self._library.list(self._store, directory or None, offset=offset, chunk_size=50)
        return ((each["path"], each["size"]) for chunk in chunks for each in chunk)

    def read(self, path: str) -> Iterator[bytes]:
        """Download an object; after an interruption, resume with a range request."""
        done = 0
        size = None
        pauses = iter(RESUME_PAUSES_S)
        with self._failing(f"read {path} of"):
            while size is None or done < size:
                try:
                    options = {"range": {"offset": done}} if done else None
                    response = self._library.get(self._store, path, options=options)
                    size = response.meta["size"]
                    for piece in response.stream(min_chunk_size=RECEIVED_BYTES):
                        done, pauses = done + len(piece), iter(RESUME_PAUSES_S)
                        yield bytes(piece)
                    break
                except FileNotFoundError:
                    raise MissingError(f"{path} is missing") from None
                except self._errors:
                    pause = next(pauses, None)
                    if pause is None or size is None:
                        raise
                    time.sleep(pause)

    def write(self, path: str, pieces: Iterable[Data]) -> int:
        """Upload an object, in parts if it is large."""
        size = 0

        def counted() -> Iterator[Data]:
            nonlocal size
            for piece in pieces:
                size += len(piece)
                yield piece

        content = _joined_if_small(counted())
        store = self._uploader(size)
        with self._failing("write to"):
            try:
                self._library.put(
                    store, path, content, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE
                )
            except self._errors as error:
                if self._checksums and _NO_CHECKSUMS.search(str(error)):
                    # The object store rejects checksums, so leave them out at the next attempt.
                    self._connect(checksums=False)
                raise
        return size

    def delete(self, paths: Sequence[str]) -> Sequence[str]:
        """Remove objects; returns those that the store refuses to remove."""
        batches = self._uploader(BATCH_BYTES)
        with self._failing("delete in"):
            try:
                self._library.delete(batches, [*paths])
            except self._errors as error:
                # Fall back to single deletions after any error: object stores without batch
                # deletion refuse it in many ways, also with 403 or 404.
                knows_batches = _ERROR_OF_A_KEY in str(error)
                return self._delete_each(batches if knows_batches else self._store, paths)
        return ()

    def _delete_each(self, store: Any, paths: Sequence[str]) -> Sequence[str]:
        """Delete objects one by one after a failed batch, and return the locked ones.

        The error of a batch does not say which of its objects are left.
        """
        locked = []
        in_a_row = 0
        for number, path in enumerate(paths, 1):
            is_gone = self._delete(store, path)
            in_a_row = 0 if is_gone else in_a_row + 1
            if not is_gone:
                locked.append(path)
            if in_a_row == LOCKED_MAX:
                return [*locked, *paths[number:]]
        return locked

    def _delete(self, store: Any, path: str) -> bool:
        """Remove an object; False if it is locked."""
        try:
            self._library.delete(store, [path])
        except self._errors as error:
            text = _explain(error)
            if _LOCKED.search(text):
                return False
            is_not_found = isinstance(error, FileNotFoundError) or "NoSuchKey" in text
            # A proxy that does not pass deletions on may respond with 404 too, so check that the
            # object is gone.
            if not is_not_found or self._exists(path):
                raise
        return True

    def _exists(self, path: str) -> bool:
        try:
            self._library.head(self._store, path)
        except FileNotFoundError:
            return False
        return True

    @contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        # After a panic, do not call obstore again: each panic writes to stderr, and the environment
        # variables are read only once.
        if self._mistake:
            raise StoreError(f"{what} {self._url}: {self._mistake}")
        try:
            yield
        except self._errors as error:
            text = _explain(error)
            if _FULL.search(text):
                raise FullError(f"{what} {self._url}: {text}") from None
            kind = DeniedError if _DENIED.search(text) else StoreError
            raise kind(f"{what} {self._url}: {text}") from None
        except BaseException as error:
            # A panic in Rust is no Exception, and its class cannot be imported.
            if type(error).__name__ != "PanicException":
                raise
            self._mistake = "; ".join(_mistakes(self._provider))
            cause = self._mistake or f"{_explain(error)}; check the {self._provider}_ variables"
            raise StoreError(f"{what} {self._url}: {cause}") from None


def _mistakes(provider: str) -> Iterator[str]:
    """Describe the environment variables that are malformed, without showing their values."""
    for name in (*_ENDPOINTS, *_IN_HEADERS):
        value = os.environ.get(name)
        if value is None or not name.startswith(provider):
            continue
        if re.search(r"\s", value):
            yield f"{name} contains a space or a line break"
        elif name in _ENDPOINTS and not value.lower().startswith(("http://", "https://")):
            yield f"{name} must begin with http:// or https://"


def _duration(option: object) -> timedelta:
    """Convert a timeout option that obstore has accepted to a timedelta."""
    if isinstance(option, timedelta):
        return option
    text = _UNIT.sub(lambda unit: _SHORT_UNITS.get(unit[1], unit[1]), "".join(str(option).split()))
    try:
        return timedelta(seconds=parse_duration(text) / SECOND)
    # obstore also accepts months and years, which `parse_duration` does not. Treat so long a
    # timeout as none.
    except ValueError:
        return _NO_TIMEOUT


def _read_bundle(path: str) -> bytes:
    try:
        bundle = as_utf8(Path(path).read_bytes())
    except OSError as error:
        raise ArchiveError(
            f"read AWS_CA_BUNDLE {hide_credentials(path)}: {reason(error)}"
        ) from None
    if b"-----BEGIN CERTIFICATE-----" not in bundle:
        raise ArchiveError(f"AWS_CA_BUNDLE {path} has no certificate in PEM")
    return bundle


def _joined_if_small(pieces: Iterator[Data]) -> bytes | Iterator[Data]:
    """Return an upload's data joined if it fits one request, else as an iterator of pieces."""
    head: list[Data] = []
    size = 0
    for piece in pieces:
        head.append(piece)
        size += len(piece)
        if size > PART_BYTES:
            return _chain(head, pieces)
    return b"".join(head)


def _chain(head: list[Data], rest: Iterator[Data]) -> Iterator[Data]:
    yield b"".join(head)
    head.clear()
    yield from rest


def _explain(error: BaseException) -> str:
    """Describe an error in one line: the object store's code and message, or else the cause.

    The rest of the response is left out: it may repeat the request with its token.
    """
    text, _, dump = hide_credentials(str(error)).partition("\n\nDebug source:")
    parts = [re.split(r"\n|:? <\?xml|:? <Error", text, maxsplit=1)[0].strip()]
    parts += re.findall(r"<(?:Code|Message)>([^<\n]{1,300})", text)
    if causes := _CAUSE.findall(dump):
        certificate, cause = causes[-1]
        if certificate == "UnknownIssuer":
            cause = "its certificate is signed by an unknown CA; for S3 name it in AWS_CA_BUNDLE"
        elif certificate:
            cause = f"its certificate is invalid: {certificate}"
        if cause not in parts[0]:
            parts.append(cause)
    return ": ".join(filter(None, parts)) or type(error).__name__
