"""The configuration of a server that requires TLS."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness import PYKVD, SecureServer, kind_from_environment
from tests.integration.pykvctl.conftest import GOLDEN_IDS


@contextmanager
def secured(folder: Path, *flags: str) -> Iterator[SecureServer]:
    """A server with the certificates of the folder, which is the current one."""
    kind = kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD)
    keys = ("--cert-file=server.crt", "--key-file=server.key")
    server = SecureServer(kind, folder, [*GOLDEN_IDS, *keys, *flags])
    try:
        server.start()
        yield server
    finally:
        server.kill()
