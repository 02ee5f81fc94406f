"""A write with a token, and the error of a token that is refused."""

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure, methods
from tests.harness.rpc import Metadata
from tests.integration.auth.accounts import OWN
from tests.integration.cluster.cluster import Member

INVALID_TOKEN = Failure("UNAUTHENTICATED", "etcdserver: invalid auth token")


def attempt_put(member: Member, who: Metadata, key: bytes = OWN) -> Failure | None:
    with Client(member.endpoint) as client:
        answer = client.attempt(methods.PUT, rpc.PutRequest(key=key, value=b"v"), who)
    return answer if isinstance(answer, Failure) else None
