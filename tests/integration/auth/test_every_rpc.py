"""Every method without, with wrong, with stale and with expired credentials, and without rights.

`expected` is what the caller with no rights of its own must get; the texts for bad credentials are
the same everywhere. What is not in the table fails
`test_the_permission_table_lists_every_served_rpc`.
`test_every_way` runs the table through workers, JSON and proxies.
"""

import time
from collections.abc import Iterator

import pytest

from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb import v3election_pb2, v3lock_pb2
from tests.harness import PYKVD, Client, Failure, methods, running, wait_until
from tests.harness.rpc import Metadata
from tests.integration.auth.accounts import (
    ANN,
    FLAGS,
    as_ann,
    as_root,
    change_password,
    enable_auth,
    log_in,
)
from tests.integration.auth.conftest import Guarded
from tests.integration.auth.rpc_table import DENIED, OPEN, ROWS, Row
from tests.integration.auth.served import served_paths

NO_USER = Failure("FAILED_PRECONDITION", "etcdserver: user name not found")


def name_of(row: Row) -> str:
    return row.path.rpartition("/")[2]


@pytest.fixture(scope="module")
def stale(guarded: Guarded) -> Metadata:
    """A token of a user whose password was changed since."""
    who = log_in(guarded.client, ANN, "pw-of-ann")
    change_password(guarded.client, ANN, "pw-of-ann", guarded.root)
    return who


@pytest.fixture(scope="module")
def expired() -> Iterator[tuple[Client, Metadata]]:
    """A server whose tokens live for a second, and a token that was not used in that time."""
    flags = (*FLAGS, "--auth-token-ttl=1")
    with running(PYKVD, flags) as server, Client(server.endpoint) as client:
        enable_auth(client)
        who = as_ann(client)
        over = time.monotonic() + 1.1
        wait_until(lambda: time.monotonic() > over, "a token to expire")
        yield client, who


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_each_rpc_without_credentials_is_refused_unless_it_is_public(
    guarded: Guarded, row: Row
) -> None:
    assert row.act(guarded.client, ()) == row.nobody


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_each_rpc_that_checks_tokens_refuses_a_wrong_token(guarded: Guarded, row: Row) -> None:
    for token in ("AAAAAAAAAAAAAAAA.1", "junk", ""):
        assert row.act(guarded.client, (("token", token),)) == row.bad_token, token


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_a_token_with_a_future_log_index_is_treated_as_invalid(guarded: Guarded, row: Row) -> None:
    """It names an index of the log that is not there yet: judged all the same, in good time."""
    assert row.act(guarded.client, (("token", "AAAAAAAAAAAAAAAA.999999999"),)) == row.bad_token


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_each_rpc_that_checks_tokens_refuses_a_stale_token(
    guarded: Guarded, stale: Metadata, row: Row
) -> None:
    assert row.act(guarded.client, stale) == row.bad_token


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_each_rpc_that_checks_tokens_refuses_an_expired_token(
    expired: tuple[Client, Metadata], row: Row
) -> None:
    client, who = expired
    assert row.act(client, who) == row.bad_token


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_each_rpc_that_needs_a_permission_refuses_a_user_without_it(
    guarded: Guarded, row: Row
) -> None:
    who = log_in(guarded.client, ANN, "pw-of-ann")
    assert row.act(guarded.client, who) == row.expected


def test_refused_rpcs_leave_users_roles_keys_and_alarms_unchanged(guarded: Guarded) -> None:
    client, root = guarded.client, as_root(guarded.client)
    assert client.call(methods.USER_LIST, None, root).users == ["ann", "root"]
    assert client.call(methods.ROLE_LIST, None, root).roles == ["app"]
    everything = rpc.RangeRequest(key=b"\x00", range_end=b"\x00", count_only=True)
    assert client.call(methods.RANGE, everything, root).count == 0
    assert client.call(methods.ALARM, rpc.AlarmRequest(), root).alarms == []


def test_users_may_read_their_own_user_and_role_but_no_other_user(guarded: Guarded) -> None:
    client = guarded.client
    ann = as_ann(client)
    assert client.call(methods.USER_GET, rpc.AuthUserGetRequest(name=ANN), ann).roles == ["app"]
    assert len(client.call(methods.ROLE_GET, rpc.AuthRoleGetRequest(role="app"), ann).perm) == 2
    other = rpc.AuthUserGetRequest(name="missing")
    assert client.attempt(methods.USER_GET, other, ann) == DENIED
    assert client.attempt(methods.USER_GET, other, guarded.root) == NO_USER


def test_a_user_may_lock_and_campaign_within_the_granted_range(guarded: Guarded) -> None:
    """They are made of puts, ranges and a lease, all with the caller's rights."""
    client, ann = guarded.client, as_ann(guarded.client)
    lock = client.call(methods.LOCK, v3lock_pb2.LockRequest(name=b"app/lock"), ann)
    client.call(methods.UNLOCK, v3lock_pb2.UnlockRequest(key=lock.key), ann)
    campaign = v3election_pb2.CampaignRequest(name=b"app/vote", value=b"ann")
    leader = client.call(methods.CAMPAIGN, campaign, ann).leader
    observed = client.call(methods.LEADER, v3election_pb2.LeaderRequest(name=b"app/vote"), ann)
    assert observed.kv.value == b"ann"
    client.call(methods.RESIGN, v3election_pb2.ResignRequest(leader=leader), ann)


def test_the_health_rpc_needs_no_valid_credentials(guarded: Guarded) -> None:
    for who in ((), (("token", "junk"),)):
        assert not isinstance(guarded.client.attempt(methods.HEALTH, None, who), Failure)


def test_the_permission_table_lists_every_served_rpc() -> None:
    """Each method that is served stands in it: a new one has to say who may call it."""
    assert {row.path for row in ROWS} == served_paths() - OPEN
