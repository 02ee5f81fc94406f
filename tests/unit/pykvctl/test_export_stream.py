"""No parser accepts a part of an export."""

import io
import json

import pytest
import yaml

from pykvctl.tasks.filetext import KeyFileError, Pair
from pykvctl.tasks.keyfiles import FORMATS, read_pairs, write_pairs
from pykvctl.terminal.export_stream import ATOMIC_BYTES, ExportStream

#: One of each way in which a key or a value is written.
PAIRS = [
    Pair(b"/plain/key", b"text"),
    Pair("a: \N{EURO SIGN}".encode(), b'it\'s "quoted"'),
    Pair(b"/block", b"two\nlines\n"),
    Pair(b"\xff", b"\0"),
    Pair(b"/escaped", b"\t\\"),
    Pair(b"/" + b"k" * 250, b""),
]


def records(pairs, form):
    return [piece.encode() for piece in write_pairs((pair[:2] for pair in pairs), form)]


def readers(form):
    """Ours, and those that other programs would use."""
    return [
        lambda text: list(read_pairs(io.BytesIO(text))),
        lambda text: list(read_pairs(io.BytesIO(text), form)),
        {
            "json": json.loads,
            "jsonl": lambda text: [json.loads(line) for line in text.splitlines() if line],
            "yaml": lambda text: list(
                yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
            ),
        }[form],
    ]


def assert_refused(text, form):
    for read in readers(form):
        with pytest.raises((KeyFileError, ValueError, yaml.YAMLError)):
            read(text)


@pytest.mark.parametrize("pairs", [PAIRS, []], ids=["keys", "no keys"])
@pytest.mark.parametrize("form", FORMATS)
def test_import_refuses_a_partial_export_that_ends_with_the_failure_notice(form, pairs):
    whole = b"".join(records(pairs, form))
    for length in range(len(whole) + 1):
        file = io.BytesIO()
        file.write(whole[:length])
        ExportStream(file).mark_failed()
        assert_refused(file.getvalue(), form)


@pytest.mark.parametrize("form", FORMATS)
def test_import_refuses_the_partial_output_of_an_export_killed_after_any_write(form):
    writes = []

    class Recording(io.BytesIO):
        def write(self, data):
            writes.append(data)
            return len(data)

    pairs = [
        Pair(b"/%d" % number + key, value) for number in range(150) for key, value, _ in PAIRS[:-1]
    ]
    ExportStream(Recording()).write(records(pairs, form))
    assert b"".join(writes) == b"".join(records(pairs, form))
    assert len(writes) > 3
    assert max(map(len, writes)) <= ATOMIC_BYTES
    for count in range(1, len(writes)):
        assert_refused(b"".join(writes[:count]), form)
