"""The errors of the v2 API: code, text and HTTP status, all of them etcd's."""

from __future__ import annotations

from typing import Final

KEY_NOT_FOUND: Final = 100
COMPARE_FAILED: Final = 101
NOT_A_FILE: Final = 102
NOT_A_DIRECTORY: Final = 104
KEY_EXISTS: Final = 105
ROOT_READ_ONLY: Final = 107
DIRECTORY_NOT_EMPTY: Final = 108
UNAUTHORIZED: Final = 110
PREVIOUS_VALUE_REQUIRED: Final = 201
TTL_NOT_A_NUMBER: Final = 202
INDEX_NOT_A_NUMBER: Final = 203
INVALID_FIELD: Final = 209
INVALID_FORM: Final = 210
REFRESH_WITH_VALUE: Final = 211
REFRESH_WITHOUT_TTL: Final = 212
RAFT_INTERNAL: Final = 300
EVENT_INDEX_CLEARED: Final = 401

MESSAGES: Final = {
    KEY_NOT_FOUND: "Key not found",
    COMPARE_FAILED: "Compare failed",
    NOT_A_FILE: "Not a file",
    NOT_A_DIRECTORY: "Not a directory",
    KEY_EXISTS: "Key already exists",
    ROOT_READ_ONLY: "Root is read only",
    DIRECTORY_NOT_EMPTY: "Directory not empty",
    UNAUTHORIZED: "The request requires user authentication",
    PREVIOUS_VALUE_REQUIRED: "PrevValue is Required in POST form",
    TTL_NOT_A_NUMBER: "The given TTL in POST form is not a number",
    INDEX_NOT_A_NUMBER: "The given index in POST form is not a number",
    INVALID_FIELD: "Invalid field",
    INVALID_FORM: "Invalid POST form",
    REFRESH_WITH_VALUE: "Value provided on refresh",
    REFRESH_WITHOUT_TTL: "A TTL must be provided on refresh",
    RAFT_INTERNAL: "Raft Internal Error",
    EVENT_INDEX_CLEARED: "The event in requested index is outdated and cleared",
}

#: The HTTP status of each v2 error code; codes that are not listed get 400.
_STATUSES: Final = {
    KEY_NOT_FOUND: 404,
    COMPARE_FAILED: 412,
    NOT_A_FILE: 403,
    KEY_EXISTS: 412,
    DIRECTORY_NOT_EMPTY: 403,
    UNAUTHORIZED: 401,
    RAFT_INTERNAL: 500,
}


class V2Error(Exception):
    """A refused request for keys; `index` is the store's, 0 if the store was not read."""

    def __init__(self, code: int, cause: str, index: int = 0) -> None:
        super().__init__(f"{code}: {MESSAGES[code]} ({cause}) [{index}]")
        self.code = code
        self.cause = cause
        self.index = index

    @property
    def status(self) -> int:
        """The HTTP status."""
        return _STATUSES.get(self.code, 400)

    def describe(self) -> dict[str, object]:
        """Return the error as the JSON body of a v2 response."""
        body: dict[str, object] = {"errorCode": self.code, "message": MESSAGES[self.code]}
        if self.cause:
            body["cause"] = self.cause
        return body | {"index": self.index}
