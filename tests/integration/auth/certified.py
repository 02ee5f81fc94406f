"""A server that knows its users by the common names of their certificates."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import grpc

from tests.harness import Client
from tests.harness.certificates import CertificateAuthority, Pair
from tests.harness.rpc import OPTIONS
from tests.integration.tls.processes import SecureServer


@dataclass(frozen=True)
class Certified:
    """A server that wants certificates, and those of its users."""

    server: SecureServer
    ca: CertificateAuthority
    pairs: dict[str, Pair]

    @contextmanager
    def client(self, name: str) -> Iterator[Client]:
        """A connection with the certificate of that common name."""
        pair = self.pairs[name]
        credentials = grpc.ssl_channel_credentials(
            self.ca.file.read_bytes(), pair.key.read_bytes(), pair.cert.read_bytes()
        )
        with Client(self.server.endpoint) as client:
            client.channel.close()
            client.channel = grpc.secure_channel(self.server.endpoint, credentials, OPTIONS)
            yield client
