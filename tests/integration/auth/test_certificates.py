"""Users by the common name of their certificate."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from pykvd.client.wire.tls import verifying_context
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure, methods
from tests.harness.certificates import CertificateAuthority
from tests.integration.auth.accounts import ANN, FLAGS, OWN, as_ann, enable_auth, grant_role
from tests.integration.auth.certified import Certified
from tests.integration.pykvctl.runner import run_cli
from tests.integration.tls.processes import key_flags, secure

DENIED = Failure("PERMISSION_DENIED", "etcdserver: permission denied")
USER_EMPTY = Failure("INVALID_ARGUMENT", "etcdserver: user name is empty")
NO_USER = Failure("FAILED_PRECONDITION", "etcdserver: user name not found")
WITHOUT_PASSWORD = "carol"


@pytest.fixture(scope="module")
def certified(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Certified]:
    """`root`, `ann` and a user without password; `stranger` is no user."""
    ca = CertificateAuthority(tmp_path_factory.mktemp("papers"))
    names = ("root", ANN, WITHOUT_PASSWORD, "stranger")
    pairs = {name: ca.issue(name, common_name=name) for name in names}
    pairs["nameless"] = ca.issue("nameless", common_name="")
    flags = [*FLAGS, *key_flags(ca.issue("server")), "--client-cert-auth", "--auto-disarm=false"]
    with secure(*flags, f"--trusted-ca-file={ca.file}") as server:
        certified = Certified(server, ca, pairs)
        with certified.client("root") as client:
            enable_auth(client)
            options = auth_pb2.UserAddOptions(no_password=True)
            request = rpc.AuthUserAddRequest(name=WITHOUT_PASSWORD, options=options)
            client.call(methods.USER_ADD, request)
            grant_role(client, WITHOUT_PASSWORD, "app")
        yield certified


def put(client: Client, key: bytes, *metadata: tuple[str, str]) -> Failure | None:
    answer = client.attempt(methods.PUT, rpc.PutRequest(key=key), metadata)
    return answer if isinstance(answer, Failure) else None


@pytest.mark.parametrize("name", [ANN, WITHOUT_PASSWORD])
def test_a_client_certificate_grants_only_the_permissions_of_the_user_it_names(
    certified: Certified, name: str
) -> None:
    with certified.client(name) as client:
        assert put(client, OWN) is None
        assert put(client, b"other") == DENIED
        assert client.attempt(methods.USER_LIST) == DENIED


def test_the_certificate_of_root_may_write_any_key_and_list_users(certified: Certified) -> None:
    with certified.client("root") as client:
        assert put(client, b"other") is None
        assert ANN in client.call(methods.USER_LIST).users


def test_a_certificate_whose_name_is_no_user_is_denied(certified: Certified) -> None:
    with certified.client("stranger") as client:
        assert put(client, OWN) == DENIED
        assert client.attempt(methods.USER_LIST) == NO_USER
        assert client.attempt(methods.STATUS) == DENIED
        assert client.attempt(methods.MEMBER_LIST) == DENIED
        assert client.attempt(methods.GRANT, rpc.LeaseGrantRequest(TTL=60)) == DENIED


def test_endpoint_health_with_a_certificate_of_no_user_works_and_reports_alarms(
    certified: Certified,
) -> None:
    pair = certified.pairs["stranger"]
    probe = ["endpoint", "health", f"--endpoints=https://{certified.server.endpoint}"]
    probe += [f"--cacert={certified.ca.file}", f"--cert={pair.cert}", f"--key={pair.key}"]
    assert run_cli(probe, {})[2] == 0
    on, off = (
        rpc.AlarmRequest(action=action, memberID=1, alarm=rpc.NOSPACE)
        for action in ("ACTIVATE", "DEACTIVATE")
    )
    with certified.client("root") as root, certified.client("stranger") as stranger:
        root.call(methods.ALARM, on)
        refusals = [stranger.attempt(methods.ALARM, each) for each in (on, off)]
        _, errors, status = run_cli(probe, {})
        root.call(methods.ALARM, off)
    assert refusals == [NO_USER, NO_USER]
    assert status == 1
    assert b"NOSPACE" in errors


def test_a_certificate_without_a_common_name_is_refused_as_an_empty_user(
    certified: Certified,
) -> None:
    with certified.client("nameless") as client:
        assert put(client, OWN) == USER_EMPTY
        assert client.attempt(methods.ALARM) == USER_EMPTY


def test_a_token_takes_precedence_over_the_client_certificate(certified: Certified) -> None:
    with certified.client("root") as client:
        ((name, token),) = as_ann(client)
        assert put(client, b"other", (name, str(token))) == DENIED
        invalid = Failure("UNAUTHENTICATED", "etcdserver: invalid auth token")
        assert put(client, OWN, ("token", "none")) == invalid


def test_a_request_with_grpc_gateway_metadata_is_not_authenticated_by_its_client_certificate(
    certified: Certified,
) -> None:
    with certified.client("root") as client:
        assert put(client, OWN, ("grpcgateway-accept", "*/*")) == USER_EMPTY


def test_the_json_gateway_accepts_tokens_and_ignores_certificates(certified: Certified) -> None:
    body = {"key": "YXBwLw=="}
    assert _post(certified, "/v3/kv/range", body) == (400, USER_EMPTY.text)
    with certified.client("root") as client:
        ((_, token),) = as_ann(client)
    status, _ = _post(certified, "/v3/kv/range", body, str(token))
    assert status == 200


def _post(
    certified: Certified, path: str, body: dict[str, str], token: str = ""
) -> tuple[int, str]:
    """By HTTP with the certificate of root; the status, and the message of a failure."""
    context = verifying_context(certified.ca.file)
    pair = certified.pairs["root"]
    context.load_cert_chain(Path(pair.cert), Path(pair.key))
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(
        certified.server.url + path, json.dumps(body).encode(), headers=headers
    )
    try:
        with urllib.request.urlopen(request, context=context, timeout=20) as reply:
            return reply.status, ""
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.loads(error.read())["message"]
