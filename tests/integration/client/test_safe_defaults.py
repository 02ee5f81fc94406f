"""A prefix or an endpoint cannot reach other keys, or less safely, than its text says."""

import pytest

import pykvd
from pykvd.client import TLS, AsyncClient, Client, PermissionDenied, txn
from tests.harness.ports import free_port

ANY_CERTIFICATE = TLS(verify=False)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_namespace_that_ends_within_a_name_needs_any_prefix(kind):
    client = kind()
    with pytest.raises(ValueError, match=r"^prefix: if keys exist under '/t/1' already, pass any_"):
        client.namespace("/t/1")
    with pytest.raises(ValueError, match="any_prefix"):
        client.namespace("/t/").namespace("café")
    assert "b'/t/1'" in repr(client.namespace("/t/1", any_prefix=True))
    for prefix in ("/t/1/", "app:", "app-", "app_", b"\x00\x01A"):
        assert "namespace" in repr(client.namespace(prefix))


@pytest.mark.parametrize("path", ["/shop/", "/0", "/v3/kv", "?namespace=shop"])
def test_an_endpoint_with_a_path_is_refused(path):
    with pytest.raises(ValueError, match="has a path"):
        Client(f"http://a:1{path}")


def test_an_endpoint_may_have_the_path_of_the_gateway():
    endpoints = ["http://a:1/", "https://b:1/v3", "http://c:1/v3/", "unix:///run/a/b", "d:1/"]
    assert Client(endpoints).endpoints == endpoints


@pytest.mark.parametrize(
    "text",
    [
        *("u:hunter2@a:1", "etcd://u:hunter2@a:1", "http://u:hunter2/x@a:1"),
        *("http://u:hunter2,x@a:1", "http://u:hunter2@a:x", "http://u:1/hunter2@a:1"),
    ],
)
def test_no_error_quotes_the_password_of_an_endpoint(text):
    with pytest.raises(ValueError, match="not shown") as refusal:
        Client(text)
    assert "hunter2" not in str(refusal.value)
    assert refusal.value.__context__ is None


def test_a_client_with_tls_settings_refuses_plain_text():
    with pytest.raises(ValueError, match="is plain text"):
        Client("https://a:1,HTTP://b:1", tls=ANY_CERTIFICATE)
    client = Client("a:1,unix:///run/a", tls=ANY_CERTIFICATE)
    with client, pytest.raises(ValueError, match="is plain text"):
        client.maintenance.status(endpoint="http://b:1")


@pytest.mark.parametrize("advertises_tls", [True, False])
def test_sync_endpoints_moves_no_client_from_tls_to_plain_text(tmp_path, advertises_tls):
    plain, secure = f"http://127.0.0.1:{free_port()}", f"https://127.0.0.1:{free_port()}"
    advertised = [plain, secure] if advertises_tls else [plain]
    config = pykvd.Config(
        listen_client_urls=[plain, secure],
        advertise_client_urls=advertised,
        listen_peer_urls=(),
        auto_tls=True,
    )
    with pykvd.serve(config, data_dir=tmp_path):
        with Client(secure, tls=ANY_CERTIFICATE) as client:
            assert client.sync_endpoints() == client.endpoints == [secure]
        with Client(plain) as client:
            assert client.sync_endpoints() == advertised


def test_permission_denied_names_the_operation_the_key_and_the_user(tmp_path):
    with pykvd.serve(pykvd.Config(bcrypt_cost=4), data_dir=tmp_path, port=0) as server:
        auth = server.client().auth
        for user in ("root", "app"):
            auth.add_user(user, "secret")
        auth.grant_role("root", "root")
        auth.enable()
        with Client(server.endpoint, user="app", password="secret") as client:
            shop = client.namespace("shop/")
            for call, what in {
                (lambda: shop.put("k", "value")): 'Put of the key "shop/k"',
                (lambda: client.delete("a", "c")): 'DeleteRange of the keys from "a" to "c"',
                client.txn()
                .then(txn.get("a"), txn.get("b"))
                .commit: 'Txn of the key "a", the key "b"',
                (lambda: shop.watch("a/", prefix=True).get()): 'Watch of the prefix "shop/a/"',
                client.auth.users: "UserList",
            }.items():
                with pytest.raises(PermissionDenied) as refusal:
                    call()
                assert refusal.value.__notes__ == [f'denied: {what} by the user "app"']
