"""Removes credentials from an object store's errors, which quote the values they rejected."""

import json
import os
import re
from collections.abc import Iterator
from urllib.parse import quote

#: The environment variables that hold a credential, and those that name a file with one.
_SECRET = re.compile(r"(AWS|GOOGLE|AZURE)_\w*(KEY|KEY_ID|KEY_BASE64|SECRET|TOKEN)")
_FILE = re.compile(
    r"(GOOGLE_)?SERVICE_ACCOUNT(_PATH)?|GOOGLE_APPLICATION_CREDENTIALS"
    r"|(AWS|AZURE)_\w*TOKEN_FILE|AWS_CA_BUNDLE"
)
_IN_TEXT = re.compile(
    # Match the user and password of a URL, so that they are hidden.
    r"(?<=://)[^\s/@:]*:[^\s@]*(?=@)"
    # Match the tokens in the query of a URL, so that they are hidden.
    r"|(?:(?<=[?&]sig=)|(?<=WebIdentityToken=))[^\s&\"]+"
    # Match the text that the JSON parser quotes from an invalid service account key, which may be
    # secret.
    r'|(?<=: string )\\?".*"'
)


def hide_credentials(text: str) -> str:
    """Replace each credential with the name of its variable, or with stars."""
    for value, stand_in in sorted(_secrets(), key=lambda each: -len(each[0])):
        spellings = value, json.dumps(value, ensure_ascii=False)[1:-1], quote(value, safe="")
        # Replace a credential only where it is a whole word: the key of a test server may be as
        # short as "a".
        text = re.sub(rf"(?<!\w)(?:{'|'.join(map(re.escape, spellings))})(?!\w)", stand_in, text)
    return _IN_TEXT.sub("***", text)


def _secrets() -> Iterator[tuple[str, str]]:
    for name, value in os.environ.items():
        if not (shown := os.fsencode(value).decode(errors="replace").strip()):
            continue
        if _SECRET.fullmatch(name):
            yield shown, f"${name}"
        # The variable may hold the content of the credentials file instead of its path.
        elif _FILE.fullmatch(name) and not os.path.exists(value):
            yield shown, f"${name}, which must be the path of a file"
