"""Who is refused with which words."""

import pytest

from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.steps import finish
from pykvd.pb.auth_pb2 import Permission
from pykvd.store.auth.identity import ITSELF, Identity
from pykvd.store.auth.store import NO_PASSWORD, AuthStore, entry_key


@pytest.fixture
def store() -> AuthStore:
    """`root`, and `u` who may read `a`; auth is on."""
    store = AuthStore(lambda _table, _key, _value: None)
    for name in ("root", "u"):
        store.add_user(name, "", no_password=False)
    store.grant_role("root", "root")
    store.add_role("r")
    store.grant_permission("r", Permission(key=b"a"))
    store.grant_role("u", "r")
    store.enable()
    return store


def refusal(store: AuthStore, caller: Identity | None, key: bytes = b"a") -> str:
    with pytest.raises(RpcError) as refused:
        store.check_read(caller, key)
    return refused.value.message


def test_a_permission_check_without_credentials_fails_with_user_name_is_empty(
    store: AuthStore,
) -> None:
    assert refusal(store, None) == Failure.USER_EMPTY.text
    assert refusal(store, Identity("u", 0)) == Failure.USER_EMPTY.text


def test_credentials_from_before_an_auth_change_get_the_old_revision_error(
    store: AuthStore,
) -> None:
    caller = Identity("u", store.revision)
    store.check_read(caller, b"a")
    store.add_role("another")
    assert refusal(store, caller) == Failure.AUTH_OLD_REVISION.text
    assert refusal(store, Identity("root", store.revision - 1)) == Failure.AUTH_OLD_REVISION.text


def test_the_old_revision_error_takes_precedence_over_permission_denied(store: AuthStore) -> None:
    assert refusal(store, Identity("u", 1), b"b") == Failure.AUTH_OLD_REVISION.text


def test_an_unknown_user_gets_permission_denied_on_keys_and_user_not_found_on_admin_checks(
    store: AuthStore,
) -> None:
    caller = Identity("nobody", store.revision)
    assert refusal(store, caller) == Failure.PERMISSION_DENIED.text
    with pytest.raises(RpcError, match="user name not found"):
        store.check_admin(caller)


def test_the_admin_check_accepts_root_even_at_an_old_auth_revision(store: AuthStore) -> None:
    store.check_admin(Identity("root", 1))
    with pytest.raises(RpcError, match="permission denied"):
        store.check_admin(Identity("u", store.revision))
    for nobody in (None, Identity("", store.revision)):
        with pytest.raises(RpcError, match="user name is empty"):
            store.check_admin(nobody)


def test_the_members_internal_identity_may_write_any_key_at_any_auth_revision(
    store: AuthStore,
) -> None:
    store.check_write(ITSELF, b"a", b"\x00")
    store.add_role("later")
    store.check_write(ITSELF, b"a", b"\x00")


def test_an_unknown_permission_type_grants_nothing(store: AuthStore) -> None:
    store.grant_permission("r", Permission(key=b"b", permType=9))  # type: ignore[arg-type]
    assert refusal(store, Identity("u", store.revision), b"b") == Failure.PERMISSION_DENIED.text


def test_granting_a_key_again_replaces_its_permission_type(store: AuthStore) -> None:
    store.grant_permission("r", Permission(key=b"a", permType=Permission.WRITE))
    caller = Identity("u", store.revision)
    assert refusal(store, caller) == Failure.PERMISSION_DENIED.text
    store.check_write(caller, b"a")


def test_a_grant_on_one_key_does_not_cover_the_range_from_that_key(store: AuthStore) -> None:
    caller = Identity("u", store.revision)
    with pytest.raises(RpcError, match="permission denied"):
        store.check_read(caller, b"a", b"\x00")


def test_changing_a_password_to_an_invalid_hash_is_refused(store: AuthStore) -> None:
    before = store.revision
    with pytest.raises(RpcError) as refused:
        store.change_password("u", "not base64!")
    assert (refused.value.code, refused.value.message) == NO_PASSWORD
    assert store.revision == before


def test_a_no_password_user_never_gets_a_password_stored(store: AuthStore) -> None:
    store.add_user("n", "aGFzaA==", no_password=True)
    assert store.users["n"].password == b""
    store.change_password("n", "aGFzaA==")
    assert store.users["n"].password == b""


def test_users_and_roles_other_than_root_are_removed_while_auth_is_on(store: AuthStore) -> None:
    store.revoke_role("u", "r")
    finish(store.delete_role("r"))
    store.delete_user("u")
    assert (list(store.users), list(store.roles)) == (["root"], [])


def test_names_of_up_to_479_bytes_are_used_unchanged_as_storage_keys() -> None:
    """Under another key, a deletion would leave the row that an earlier release has written."""
    assert entry_key(b"n" * 479) == b"n" * 479
    assert len(entry_key(b"n" * 480)) == 511


def test_a_grant_without_a_permission_is_refused(store: AuthStore) -> None:
    with pytest.raises(RpcError, match=Failure.PERMISSION_NOT_GIVEN.text):
        store.grant_permission("r", None)
