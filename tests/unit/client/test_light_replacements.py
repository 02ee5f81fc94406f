"""Code that spares commands a slow import agrees with the module of Python that it avoids."""

from urllib.parse import unquote

from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.client.wire.endpoint import Endpoint, EndpointError
from pykvd.net.transport.client_call import status_of_trailers


@given(st.lists(st.sampled_from(["%", "%20", "%C3", "%a4", "%E2%82", "%ff", "%4", "1", "ä"])))
def test_grpc_status_text_is_percent_decoded_exactly_as_urllib_unquote_does(pieces):
    text = "".join(pieces)
    assert status_of_trailers({"grpc-status": "2", "grpc-message": text}) == (2, unquote(text))


@given(st.lists(st.sampled_from(["", "a", "b-_", "c" * 63, "d" * 64]), min_size=2, max_size=4))
@example(["a", ""])
@example(["", ""])
def test_endpoint_parsing_accepts_an_ascii_host_exactly_if_the_idna_codec_does(labels):
    host = ".".join(labels)
    assert succeeds(lambda: Endpoint.parse(f"{host}:1")) == succeeds(lambda: host.encode("idna"))


def succeeds(action):
    try:
        action()
    except (EndpointError, UnicodeError):
        return False
    return True
