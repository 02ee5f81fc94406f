"""Takes credentials out of the errors of an object store, which repeat what they could not use."""

import json
import os
import re
from collections.abc import Iterator
from urllib.parse import quote

#: The variables that hold a credential, and those that name a file with one.
_SECRET = re.compile(r"(AWS|GOOGLE|AZURE)_\w*(KEY|KEY_ID|KEY_BASE64|SECRET|TOKEN)")
_FILE = re.compile(
    r"(GOOGLE_)?SERVICE_ACCOUNT(_PATH)?|GOOGLE_APPLICATION_CREDENTIALS"
    r"|(AWS|AZURE)_\w*TOKEN_FILE|AWS_CA_BUNDLE"
)
_IN_TEXT = re.compile(
    r"(?<=://)[^\s/@:]*:[^\s@]*(?=@)"  # the user and password of a URL
    r"|(?:(?<=[?&]sig=)|(?<=WebIdentityToken=))[^\s&\"]+"  # tokens in its query
    r'|(?<=: string )\\?".*"'  # what the JSON parser has found instead of an account
)


def hide_credentials(text: str) -> str:
    """Replace each credential with the name of its variable, or with stars."""
    for value, stand_in in sorted(_secrets(), key=lambda each: -len(each[0])):
        spellings = value, json.dumps(value, ensure_ascii=False)[1:-1], quote(value, safe="")
        # Whole words only: the key of a test server may be as short as "a".
        text = re.sub(rf"(?<!\w)(?:{'|'.join(map(re.escape, spellings))})(?!\w)", stand_in, text)
    return _IN_TEXT.sub("***", text)


def _secrets() -> Iterator[tuple[str, str]]:
    for name, value in os.environ.items():
        if not (shown := os.fsencode(value).decode(errors="replace").strip()):
            continue
        if _SECRET.fullmatch(name):
            yield shown, f"${name}"
        elif _FILE.fullmatch(name) and not os.path.exists(value):  # it may be the file's content
            yield shown, f"${name}, which must be the path of a file"
