"""One endpoint of several that does not answer costs a part of the time."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc

from tests.harness import PYKVD, kind_from_environment, running
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli


class Silent(grpc.GenericRpcHandler):
    """Takes every call and answers none until the end, as a member that was cut off."""

    def __init__(self, ended: threading.Event) -> None:
        self._ended = ended

    def service(self, _details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[bytes, bytes]":
        def answer(_requests: object, _context: object) -> Iterator[bytes]:
            self._ended.wait()
            yield b""

        return grpc.stream_stream_rpc_method_handler(answer)


def test_get_fails_over_from_an_endpoint_that_never_responds_within_its_timeout() -> None:
    ended = threading.Event()
    silent = grpc.server(ThreadPoolExecutor(2), handlers=[Silent(ended)])
    port = silent.add_insecure_port("127.0.0.1:0")
    silent.start()
    try:
        with running(kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD)) as server:
            environ = environment(server)
            assert run_cli(["put", "k", "v"], environ)[2] == 0
            environ["ETCDCTL_ENDPOINTS"] = f"127.0.0.1:{port},{server.endpoint}"
            found = run_cli(["--command-timeout=2s", "get", "k"], environ)
    finally:
        ended.set()
        silent.stop(None)
    assert found == (b"k\nv\n", b"", 0)
