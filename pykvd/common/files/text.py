"""Turns a file that a person has saved into text. Every reader of such a file uses this module."""

from collections.abc import Iterable, Iterator


def decode_text(chunks: Iterable[bytes]) -> Iterator[str]:
    """Decode a file piece by piece: as UTF-8, or as its byte order mark says, without that mark.

    A byte that is not UTF-8 becomes a lone surrogate, so that each reader can keep or refuse it.
    Raises UnicodeDecodeError for broken UTF-16.
    """
    import webencodings  # noqa: PLC0415 - most clients and commands read no file

    pieces, _ = webencodings.iter_decode(chunks, "utf-8", errors="surrogateescape")
    return pieces


def text_of(data: bytes) -> str:
    """Decode a whole file with `decode_text`."""
    return "".join(decode_text([data]))


def as_utf8(data: bytes) -> bytes:
    """Convert a file to UTF-8 without a byte order mark, for a parser that takes bytes.

    What is not text, such as a certificate in DER, stays as it is.
    """
    try:
        return text_of(data).encode("utf-8", "surrogateescape")
    except UnicodeDecodeError:
        return data
