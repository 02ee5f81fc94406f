"""Files of export and import: any bytes come back, and a fault is named with its line."""

import json
import string
from io import BytesIO

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from pykvctl.tasks import filetext
from pykvctl.tasks.dumps import Dump
from pykvctl.tasks.filetext import KeyFileError
from pykvctl.tasks.keyfiles import FORMATS, read_pairs, write_pairs

AWKWARD = ["no", "007", "1e3", "~", "", "base64:", "key", "value", "/a", "a", " ", "\n", "\r", "\t"]
AWKWARD += ["'", '"', "\\", "#", ": ", "---", "\x85", "\u2028", "\ufeff", "\x7f", "😀", "x" * 1100]
TEXTS = st.lists(st.sampled_from(AWKWARD) | st.text(max_size=2), max_size=5).map("".join)
DATA = TEXTS.map(str.encode) | st.binary(max_size=4)


def written(pairs, form):
    return "".join(write_pairs(pairs.items(), form)).encode()


def read(data):
    return {pair.key: pair.value for pair in read_pairs(BytesIO(data))}


@given(st.dictionaries(DATA.filter(bool), DATA, max_size=4))
def test_arbitrary_bytes_survive_export_and_import_in_every_format(pairs):
    for form in FORMATS:
        assert read(written(pairs, form)) == pairs


def test_no_part_of_a_yaml_export_yields_keys_without_an_error():
    whole = written({b"/a": b"1", b"/block": b"two\nlines\n", b"/z": b"3"}, "yaml")
    for earlier in (b"", written({b"/joined": b"0"}, "yaml")):
        for length in range(whole.index(b"\n"), len(whole) - 1):
            with pytest.raises(KeyFileError):
                read(earlier + whole[:length])


@pytest.mark.parametrize(
    "edit",
    [
        lambda lines: [*lines[:-2], lines[-1], lines[-2]],
        lambda lines: [b"# ours", b"---", *lines],
        lambda lines: [line + b"\r" for line in lines],
        lambda lines: [line for line in lines if line.startswith(b"/")],
        lambda lines: lines[1:],
        sorted,
        reversed,
    ],
    ids=["appended", "prepended", "CRLF", "only keys", "no first line", "sorted", "reversed"],
)
def test_an_edited_yaml_export_is_not_taken_for_a_part(edit):
    pairs = {b"/a": b"1", b"/b": b"2"}
    assert read(b"\n".join(edit(written(pairs, "yaml").splitlines()))) == pairs


def test_an_export_can_hold_a_part_of_another_export_as_a_value():
    pairs = {b"/a": written({b"/b": b"1", b"/c": b"2"}, "yaml").partition(b"/c")[0]}
    assert read(written(pairs, "yaml")) == pairs


def test_standard_yaml_and_json_parsers_read_exported_text_unchanged():
    texts = {f"k{n}": text for n, text in enumerate([*AWKWARD, "a\n b\n", "a\n\nb"])} | {"no": "1"}
    pairs = {key.encode(): text.encode() for key, text in texts.items()}
    assert yaml.safe_load(written(pairs, "yaml")) == json.loads(written(pairs, "json")) == texts


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        "---\na: 007\nb:\t1e3\nc: false\n---\n",
        "# note\r\na: 007\r\nb: 1e3\r\nc: false",
        '\r\n{"a": "007", "b": 1e3,\r\n"c": false}',
    ],
)
def test_hand_written_files_are_read_with_their_scalars_as_literal_text(text, encoding):
    assert read(text.encode(encoding)) == {b"a": b"007", b"b": b"1e3", b"c": b"false"}


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"a: 1\nb:\n  c: 2\n", "line 2: a value must be text"),
        (b'a: 1\nb: "open\nc: 3\n', "line 2: found unexpected end"),
        (b"a: 1\n---\nb: 2\n", "line 2: a second document"),
        (b"a: &x 1\nb: *x\n", "line 2: aliases"),
        (b"a: 1\nb: &word\n", "line 2: & begins an anchor; put the value into quotes"),
        (b"a: 1\nb: !!binary '?'\n", "line 2: bad base64"),
        (b"a: 1\nb: \xe9\n", "line 2: the file is not UTF-8"),
        (b"a: 1\nb: \x01\n", "line 2: the character"),
        (b"<html>\n", "line 1: expected `key: value`"),
        (b'{\n"a": "1",\n}', "line 3: expected text in double quotes"),
        (b'{\n"a": "1"', "line 2: expected a comma or }, found the end"),
        (b'{\n"a": null}', "line 2: expected text"),
        (b'{\n"a": {"b": 1}}', "line 2: a value must be text"),
        (b'{\n"a": "\\ud800"}', "line 2: bad string"),
        (b'{"key": "a", "value": "1"}\n{"key": "b"}\n', "line 2: expected exactly"),
        (b'{"header": {},\n"kvs": [{"key": "YQ==", "value": "?"}]}', "line 2: bad base64"),
        (b'{"header": {},\n"kvs": [{"key": "YQ==",\n"value": "YQ', "line 3: unterminated"),
        (b'{"header": {},\n"kvs": [{"key": "YQ=="}]}', "line 2: no key has a value"),
        (b'{"header": {},\n"members": []}', "line 2: expected header, kvs"),
        (b'[\n{"key": "a", "value": "blue"}]', "line 2: Consul's export has"),
        (b'[\n{"key": 1, "flags": 0, "value": ""}]', 'line 2: expected "key" and "value"'),
        (b'[\n{"key": "\\ud800", "flags": 0, "value": ""}]', "line 2: bad string"),
        pytest.param(b'[\n{"key": ' + b"[" * 200_000, "line 2: a number is too", id="deep"),
    ],
)
def test_a_malformed_import_file_raises_an_error_with_the_line_number(data, error):
    with pytest.raises(KeyFileError) as raised:
        read(data)
    assert str(raised.value).startswith(error)


@pytest.mark.parametrize("rest", ["", "word", "5", "word more", "word # note"])
def test_importing_an_unquoted_yaml_value_with_punctuation_never_alters_it_silently(rest):
    for value in (sign + rest for sign in [*string.punctuation, "null", "<<", "|-", "---"]):
        dump = Dump()
        try:
            pairs = list(read_pairs(BytesIO(f"a: {value}\nb: 1\n".encode()), dump=dump))
        except KeyFileError:
            continue
        is_whole = pairs[0].value.decode() == value.removesuffix(" # note")
        assert is_whole != any(dump.warnings()) or value == "#", value


def test_yaml_anchors_and_empty_values_are_imported_with_warnings():
    data = b"a: &x 1\nb: &y ''\nc: &z !!str\nd:\ne: # none\nf: |\n&k g: 2\n"
    dump = Dump()
    assert [x.value for x in read_pairs(BytesIO(data), dump=dump)] == [b"1", *[b""] * 5, b"2"]
    assert [x.split(" begins")[0] for x in dump.warnings()] == [
        "line 1 and 3 more: &",
        "line 6: | or >",
    ]


ANSWER = {
    "header": {"cluster_id": 1, "revision": 5},
    "kvs": [{"key": "YS8=", "version": 1}, {"key": "YS/DqQ==", "value": "/wA="}],
    "count": 2,
}
EXPORT = [{"key": "a/", "flags": 0, "value": ""}, {"key": "a/é", "flags": 0, "value": "/wA="}]
RECURSE = [{"Key": "a/", "Flags": 0, "Value": None}, {"Key": "a/é", "Flags": 0, "Value": "/wA="}]
OURS = {"a/": "", "a/é": {"base64": "/wA="}}


@pytest.mark.parametrize("content", [ANSWER, EXPORT, RECURSE, OURS])
@pytest.mark.parametrize("layout", [{}, {"indent": "\t"}, {"indent": 2, "sort_keys": True}])
def test_a_json_import_file_parses_the_same_for_any_read_chunk_size(content, layout, monkeypatch):
    text = json.dumps(content, **layout)
    for size in range(2, 40):
        monkeypatch.setattr(filetext, "CHUNK_BYTES", size)
        for encoding in ("utf-8", "utf-16"):
            assert read(text.encode(encoding)) == {b"a/": b"", "a/é".encode(): b"\xff\0"}


def test_a_key_named_header_is_not_mistaken_for_etcdctls_json_header():
    assert read(written({b"header": b"\xff"}, "json")) == {b"header": b"\xff"}


@pytest.mark.parametrize(
    ("start", "filler"),
    [
        (b'\n{"a": "', b"x"),
        (b'\n{"a": "', b"\\n"),
        (b'\n{"a": ', b"1"),
        (b'\n{"kvs": [{"key": "', b"x"),
        (b'\n[{"key": [', b"1,"),
        (b'\na: "', b"x"),
        (b"\na: |\n", b"  " + b"x" * 80 + b"\n"),
    ],
)
def test_import_refuses_an_oversized_value_without_reading_all_of_it_into_memory(start, filler):
    file = BytesIO(start + filler * (2_000_000 // len(filler)))
    with pytest.raises(KeyFileError, match="line 2: the value is too large"):
        list(read_pairs(file, max_bytes=1000))
    assert file.tell() < 500_000


def outcome(data, form):
    try:
        return list(read_pairs(BytesIO(data), form))
    except KeyFileError as error:
        return str(error)


@pytest.mark.parametrize("form", ["json", "jsonl"])
def test_the_fast_json_import_parser_and_the_tokenizer_agree_on_corrupted_files(form, monkeypatch):
    whole = written({b"a": b'1"\n', b"b": b""}, form)
    files = [
        whole[:at] + damage + rest
        for at in range(len(whole))
        for damage in (b"", b'"', b"\n", b"\t", b"\\", b"\\ud800")
        for rest in (whole[at + 1 :], b"")
    ]
    found = [outcome(data, form) for data in files]
    monkeypatch.setattr(filetext.Tokens, "strings_between", lambda *_, **__: [])
    assert found == [outcome(data, form) for data in files]
