"""Guards, operations and messages can be pickled, so they can go to a pool of processes."""

import importlib
import pickle
import pkgutil

import pytest

import pykvd
import pykvd.pb
from pykvd.client import put

MODULES = [
    each.name for each in pkgutil.iter_modules(pykvd.pb.__path__) if each.name.endswith("_pb2")
]


def copied(value):
    return pickle.loads(pickle.dumps(value))


@pytest.mark.parametrize("module", MODULES)
def test_every_generated_message_survives_pickling(module):
    generated = importlib.import_module(f"pykvd.pb.{module}")
    classes = [getattr(generated, name) for name in generated.DESCRIPTOR.message_types_by_name]
    assert classes
    assert [type(copied(each())) for each in classes] == classes


def test_an_unpickled_txn_condition_on_holding_a_lock_is_true_only_while_the_lock_is_held():
    with pykvd.serve(port=None) as server, server.client() as client:
        with client.namespace("shop/").lock("printer") as lock:
            guard = copied(lock.held())
            assert client.txn().when(guard).then(copied(put("page", "1"))).commit()
        assert not client.txn().when(guard).then(put("page", "2")).commit()
        assert copied(client.get("page")).value == b"1"
        assert [each.value for each in copied(client.range("page"))] == [b"1"]
