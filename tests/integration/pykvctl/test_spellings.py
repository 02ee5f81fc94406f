"""The ways to write an endpoint, for pykvctl and the library alike, and a size."""

import pytest

import pykvd
from tests.integration.pykvctl.runner import run_cli

#: Each of these works with etcdctl 3.7.
SPELLINGS = [
    *(":{port}", "http://:{port}", "HTTP://{at}", "http://{at}/v3"),
    *("http://ann:secret@{at}", " {at} ", "{at},", '"{at}"', '"{at}","http://{at}"', "{at}\r"),
    *("[127.0.0.1]:{port}", "127.0.0.1:+{port}", "unix:s", "unix://s", "unix:{home}/s"),
    "UNIX://{home}/s",
]


def test_each_endpoint_spelling_works_for_both_pykvctl_and_the_client(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    config = pykvd.Config(
        listen_client_urls=f"http://127.0.0.1:0,unix://{tmp_path}/s",
        advertise_client_urls="http://127.0.0.1:0",
        listen_peer_urls=(),
    )
    with pykvd.serve(config, data_dir=tmp_path / "data") as server:
        for each in SPELLINGS:
            text = each.format(at=f"127.0.0.1:{server.port}", port=server.port, home=tmp_path)
            environ = {"ETCDCTL_ENDPOINTS": text}
            assert run_cli(["put", "variable", each], environ=environ)[0] == b"OK\n", each
            assert run_cli(["put", "flag", each, "--endpoints", text], environ={})[0] == b"OK\n"
            with pykvd.Client.from_env(environ) as client:
                assert client.get_text("variable") == client.get_text("flag") == each
                assert "secret" not in str(client.endpoints)
        # As etcdctl, pykvctl ignores a path; the client refuses it.
        for rest in ("/v3/x", "?a=b"):
            environ = {"ETCDCTL_ENDPOINTS": f"http://127.0.0.1:{server.port}{rest}"}
            assert run_cli(["put", "k", "v"], environ=environ)[0] == b"OK\n"


@pytest.mark.parametrize(
    "text", ["", ",", "a..b:1", "\udcff:1", "h:x", "h:1/x", "tcp://h:1", "unix:"]
)
def test_a_malformed_endpoint_is_refused_by_both_pykvctl_and_the_client(text):
    with pytest.raises(ValueError, match="endpoint"):
        pykvd.Client(text)
    limits = ["--dial-timeout=50ms", "--command-timeout=200ms"]
    _, err, status = run_cli(["get", "k", "--endpoints", text, *limits], environ={})
    assert (bool(status), b"Error: " in err, b"internal" in err) == (True, True, False)


def test_the_max_request_bytes_flag_accepts_a_size_unit(server):
    words = ["put", "k", "v" * 2000, "--max-request-bytes=1KiB", "--endpoints", server.endpoint]
    assert b"vs. 1024)" in run_cli(words, {})[1]
