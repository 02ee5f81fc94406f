"""Members that verify each other's certificates, and what they report of a refusal."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.pb import rpc_pb2
from tests.harness.methods import PUT, RANGE
from tests.integration.tls.processes import SecureCluster, key_flags

if TYPE_CHECKING:
    from tests.harness.certificates import CertificateAuthority, Pair


def mutual(ca: CertificateAuthority, pair: Pair, *more: str) -> list[str]:
    """The flags of a member that shows this certificate and wants to see such ones."""
    return [
        *key_flags(pair, "peer-"),
        f"--peer-trusted-ca-file={ca.file}",
        "--peer-client-cert-auth",
        *more,
    ]


def works(cluster: SecureCluster, *names: str) -> None:
    """What one member writes the others read."""
    members = [cluster[name] for name in names]
    cluster.leader(members)
    members[0].call(PUT, rpc_pb2.PutRequest(key=b"k", value=b"v"))
    for member in members:
        reply = member.call(RANGE, rpc_pb2.RangeRequest(key=b"k"))
        assert reply.kvs[0].value == b"v"


def rejected(cluster: SecureCluster, name: str, text: str) -> bool:
    """Whether a member has logged that it rejected a peer for this reason."""
    return any(
        line["msg"] == "rejected connection on peer endpoint" and text in str(line["error"])
        for line in cluster[name].log()
    )


def unreachable(cluster: SecureCluster, name: str, text: str) -> bool:
    """Whether a member has logged that it does not reach a peer for this reason."""
    return any(
        line["msg"] == "peer is unreachable" and text in str(line["error"])
        for line in cluster[name].log()
    )
