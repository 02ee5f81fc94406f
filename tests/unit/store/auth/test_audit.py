"""The audit log: what it tells, and how much of it."""

import logging

import pytest

from pykvd.cluster.node.observation.audit import DENIALS_PER_SECOND, GAVE_UP, MAX_SHOWN, Audit
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.store.auth.identity import ITSELF, UNMETERED, Identity, name_of

ANN = Identity("ann", 3)


class Clock:
    """Seconds that pass when the test says so."""

    now = 7.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, "pykvd.audit")
    return caplog


def test_an_auth_change_is_logged_with_its_action_user_and_peer(
    lines: pytest.LogCaptureFixture,
) -> None:
    Audit(Clock()).changed("user_add", ANN, "peer:1", name="bob")
    assert lines.messages == ["auth changed action=user_add user=ann peer=peer:1 name=bob"]


def test_the_servers_own_writes_are_not_attributed_to_root() -> None:
    callers = ITSELF, UNMETERED, Identity("root", 3)
    assert [name_of(each) for each in callers] == ["(server)", "(server)", "root"]


def test_only_auth_denials_are_logged_and_not_other_errors(lines: pytest.LogCaptureFixture) -> None:
    audit = Audit(Clock())
    audit.refused("put", ANN, "peer:1", Failure.LEASE_NOT_FOUND.error())
    audit.refused("put", None, "peer:1", Failure.USER_EMPTY.error())
    reason = Failure.USER_EMPTY.text
    assert lines.messages == [f"request denied action=put user= peer=peer:1 reason={reason}"]


def test_an_abandoned_login_is_logged_with_that_reason(lines: pytest.LogCaptureFixture) -> None:
    Audit(Clock()).refused("authenticate", None, "peer:1", RpcError(Code.CANCELLED, GAVE_UP))
    assert lines.messages[0].endswith(f"reason={GAVE_UP}")


def test_denials_beyond_the_rate_limit_are_logged_only_as_a_count(
    lines: pytest.LogCaptureFixture,
) -> None:
    clock = Clock()
    audit = Audit(clock)
    for _ in range(DENIALS_PER_SECOND + 9):
        audit.refused("put", ANN, "peer:1", Failure.PERMISSION_DENIED.error())
    assert len(lines.messages) == DENIALS_PER_SECOND
    clock.now += 1
    audit.refused("put", ANN, "peer:1", Failure.PERMISSION_DENIED.error())
    assert lines.messages[-2:-1] == ["more requests denied count=9"]


def test_overlong_names_and_keys_are_truncated_in_audit_lines(
    lines: pytest.LogCaptureFixture,
) -> None:
    audit, long = Audit(Clock()), "n" * 1_000_000
    audit.refused("authenticate", None, "peer:1", Failure.AUTH_FAILED.error(), name=long)
    audit.changed("role_grant_permission", Identity(long, 1), "peer:1", key=long.encode())
    for line in lines.messages:
        assert "n" * MAX_SHOWN in line
        assert len(line) < 3 * MAX_SHOWN
