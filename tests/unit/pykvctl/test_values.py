"""Values for people, and tables that fit a terminal."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvctl.output.printer import EndpointStatus
from pykvctl.output.rows import MEMBER_COLUMNS, STATUS_COLUMNS, member_rows, status_rows
from pykvctl.output.table import draw_table, fitted
from pykvctl.output.values import described, readable
from pykvd.pb import rpc_pb2 as rpc


def field(number, *parts):
    content = b"".join(parts)
    return bytes([number << 3 | 2, len(content)]) + content


def envelope(body):
    return b"k8s\0" + field(1, field(1, b"v1"), field(2, b"Pod")) + field(2, body)


def pod(image):
    label = field(11, field(1, b"app"), field(2, b"web"))
    metadata = field(1, field(1, b"web"), field(2), field(3, b"shop"), label)
    return envelope(metadata + field(2, field(2, field(1, b"main"), field(2, image)), b"\x20\x1e"))


def test_a_new_kubernetes_value_is_shown_as_a_summary_or_fully_decoded_on_request():
    assert described(None, pod(b"nginx:1")) == ("Pod shop/web, 65 B", [])
    assert described(None, pod(b"nginx:1"), whole=True)[1] == [
        '+ apiVersion: "v1"',
        "+ metadata.name: web",
        "+ metadata.namespace: shop",
        "+ metadata.labels[app]: web",
        "+ 2.2[main]: nginx:1",
        "+ 2.4: 30",
    ]


def test_changed_protobuf_json_and_multiline_values_are_shown_as_line_diffs():
    changed = ["- 2.2[main]: nginx:1", "+ 2.2[main]: nginx:2", "  2.4: 30"]
    assert described(pod(b"nginx:1"), pod(b"nginx:2"))[1][1:] == changed
    old = json.dumps({"long": "x" * 60, "n": 1, "z": []}).encode()
    summary, lines = described(old, old.replace(b"1", b"1e3"))
    assert (summary, lines[1:]) == ("JSON, 91 B", ['-   "n": 1,', '+   "n": 1e3,', '    "z": []'])
    assert described(b"a\nb\nc\nd\n", b"a\nb\nC\nd\n")[1] == ["  b", "- c", "+ C", "  d"]
    assert described(b"red", b"blue") == ('"red" -> "blue"', [])


@given(st.binary(max_size=100), st.text(max_size=80))
def test_described_values_contain_no_terminal_control_characters(data, text):
    quoted = json.dumps({"kind": text, "metadata": {"name": text}}, ensure_ascii=False).encode()
    for value in (data, envelope(data), pod(data[:50]), text.encode(), quoted):
        summary, lines = described(pod(b"a"), value)
        assert "".join([summary, *lines]).isprintable()


@pytest.mark.parametrize(
    "host", ["10.20.30.40", "pykvd-0.pykvd-headless.storage.svc.cluster.local"]
)
def test_endpoint_status_and_member_list_tables_fit_a_100_column_terminal(host):
    url, big = f"https://{host}:2379", 2**64 - 1
    status = rpc.StatusResponse(header={"member_id": big}, errors=[f"memberID:{big} alarm:NOSPACE"])
    member = rpc.Member(ID=big, name="pykvd-0", peerURLs=[url], clientURLs=[url, url])
    for columns, rows in (
        (STATUS_COLUMNS, status_rows([EndpointStatus(url, status)])),
        (MEMBER_COLUMNS, member_rows(rpc.MemberListResponse(members=[member]))),
    ):
        table = draw_table(*fitted(columns, rows, 100)[:2])
        assert max(map(len, table.splitlines())) <= 100
        assert f"{big:x}" in table


def test_value_summaries_distinguish_every_json_type_from_plain_text():
    for text in ("{}", "[1]", '"a"', "true", "false", "null", "NaN", "-Infinity", "-1.5E+3"):
        assert readable(f"\n\t{text} \n".encode()).summary.startswith("JSON, ")
        assert readable(f"\n\t{text}x\n".encode()).summary.startswith("text, ")
