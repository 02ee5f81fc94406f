"""What a server in a program does not load before it is used: each costs its start milliseconds."""

from __future__ import annotations

import subprocess
import sys

import pytest

#: Prefixes of modules, each with what would need it.
LATE = (
    "bcrypt",  # users
    "cryptography",  # TLS, certificates made here
    "grpc",  # pykvctl
    "h11",  # HTTP/1.1
    "email",
    "http",
    "jwt",  # tokens that are signed
    "opentelemetry",  # tracing
    "prometheus_client",  # /metrics
    "dns",  # discovery
    "yaml",  # configuration files
    "pykvd.api.v3.lock_recipe",  # locks, elections
    "pykvd.api.v3.health",
    "pykvd.api.v3.reflection",
    "click",  # command lines
    "pykvd.config.commandline",
    "pykvd.config.file",
    "encodings.idna",  # host names
    "pykvd.api.metrics.calls",
    "pykvd.api.metrics.server",
    "pykvd.cluster.discovery",
    "pykvd.api.http.servers",
    "pykvd.api.gateway",
    "pykvd.net.http",
    "pykvd.offline",
    "pykvd.pb.health_pb2",
    "pykvd.pb.reflection_pb2",
    "pykvd.pb.v3election_pb2",
    "pykvd.pb.v3lock_pb2",
    "pykvd.cluster.peer",  # other members
    "pykvd.offline.restore",
    "pykvd.client.wire.blocking",  # servers elsewhere
    "pykvd.net.tls",
    "pykvd.api.v3.tracing",
    "rich",
)
PROGRAM = """
import sys
import pykvd

with pykvd.serve({arguments}) as server, server.client() as client:
    client.put("k", "v")
    print(*sys.modules)
"""


def loaded(arguments: str) -> list[str]:
    """The modules of a program after its server's first Put."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM.format(arguments=arguments)],
        capture_output=True,
        check=True,
        text=True,
        timeout=60,
    )
    return done.stdout.split()


def late(modules: list[str]) -> list[str]:
    """Those of them that should not be there yet."""
    return [name for name in modules for late in LATE if f"{name}.".startswith(f"{late}.")]


@pytest.mark.parametrize("arguments", ["", "port=None"])
def test_starting_an_embedded_server_imports_no_slow_module_that_it_does_not_use(
    arguments: str,
) -> None:
    assert late(loaded(arguments)) == []


def test_a_server_without_a_port_does_not_import_the_http_api() -> None:
    assert "pykvd.api.http" in loaded("")
    assert "pykvd.api.http" not in loaded("port=None")
