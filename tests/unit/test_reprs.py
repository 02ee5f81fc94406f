"""Each public object prints its name, endpoint or path, and no secret."""

import inspect
from datetime import timedelta

import pytest

import pykvd
import pykvd.client
from pykvd.client import TLS, AsyncClient, Client, put, version
from pykvd.proxy.forwarding import Forwarder
from pykvd.proxy.upstream import Upstream

PUBLIC = [
    found
    for package in (pykvd, pykvd.client)
    for name in package.__all__
    if inspect.isclass(found := getattr(package, name))
]


@pytest.mark.parametrize("kind", PUBLIC, ids=lambda kind: f"{kind.__module__}.{kind.__name__}")
def test_no_public_class_has_the_default_repr(kind):
    assert kind.__repr__ is not object.__repr__


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_reprs_of_a_client_and_its_parts_show_endpoints_but_no_secrets(kind):
    client = kind("http://me:secret@a:1,b:2", user="me", password="secret")
    assert repr(client) == f"<{kind.__name__} http://a:1,b:2>"
    assert repr(client.namespace("app/")).endswith("b:2, namespace b'app/'>")
    for part in (client.auth, client.cluster, client.maintenance, client.quotas):
        assert repr(part) == f"<{type(part).__name__} of http://a:1,b:2>"
    txn = client.txn().when(version("k") == 0).then(put("k", "secret"), put("l", ""))
    assert repr(txn) == "<Txn when 1, then 2, otherwise 0>"
    assert "secret" not in repr(TLS(cert="c.pem", key="k.pem", password="secret"))


@pytest.mark.filterwarnings("ignore:the result of snapshot")
def test_reprs_of_servers_watches_and_proxies_show_their_state_but_no_secrets(tmp_path):
    assert repr(pykvd.Server(data_dir=tmp_path)) == f"<pykvd.Server 'default' stopped, {tmp_path}>"
    with pykvd.serve(port=None) as server, server.client() as client:
        with client.namespace("app/").watch("k/", prefix=True) as watch:
            assert repr(watch) == "<Watch b'k/' up to b'k0'>"
        with client.maintenance.snapshot() as reader:
            assert repr(reader) == "<SnapshotReader of in-process>"
    assert repr(client) == "<Client in-process, closed>"
    assert repr(Upstream(["http://me:secret@a:1"])) == "<Upstream http://a:1>"
    assert repr(Forwarder([("a", 1)], timedelta(minutes=1))) == "<Forwarder to a:1>"


def test_the_repr_of_a_database_shows_its_directory(tmp_path):
    with pykvd.open(tmp_path) as db:
        assert repr(db) == f"<Database {str(tmp_path)!r}>"
        db.wait_stopped(timedelta(minutes=1))


def test_the_repr_of_a_config_shows_only_non_default_fields_and_no_secrets():
    assert repr(pykvd.Config()) == "Config()"
    config = pykvd.Config(
        name="m1", listen_client_urls="http://a:1", backend_batch_interval=timedelta(minutes=1)
    )
    assert eval(repr(config), {"Config": pykvd.Config}) == config
    assert repr(config).count("=") == 3
    config = pykvd.Config(
        discovery_password="secret",
        discovery_proxy="http://me:secret@proxy",
        backup_to="s3://bucket/path?key=secret",
    )
    assert "secret" not in repr(config)
    assert "@proxy" in repr(config)
