"""The bytes of the daemon's answers, which all releases must understand."""

import pytest

from pykvd.daemon import protocol

LINES = {
    b'{"launched": 0}': protocol.Launched(0),
    b'{"waiting": "why"}': protocol.Waiting("why"),
    b'{"ready": false}': protocol.Ready(has_port=False),
    b'{"restart": true, "optional": true}': protocol.Restart(optional=True),
    b'{"refused": "why", "release": "0.6.0"}': protocol.Refused("why", "0.6.0"),
    b'{"failed": "why", "release": "0.8.0"}': protocol.Failed("why", "0.8.0"),
}


@pytest.mark.parametrize("line", LINES)
def test_each_daemon_handshake_response_keeps_its_exact_wire_format(line):
    assert protocol.encode(LINES[line]) == line + b"\n"
    for each in (line, line[:-1] + b', "later": 1}'):
        assert repr(protocol.parse_response(each)) == repr(LINES[line])


def test_responses_of_other_daemon_releases_parse_but_non_protocol_output_raises():
    assert protocol.parse_response(b'{"refused": "why"}').release == ""
    assert protocol.parse_response(b'{"failed": "why"}') == protocol.Failed("why", "")
    assert protocol.parse_response(b'{"later": 1}') is None
    with pytest.raises(ValueError, match="malformed"):
        protocol.parse_response(b"3.11")
