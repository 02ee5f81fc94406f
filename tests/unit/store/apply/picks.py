"""Picking the first free item of a queue in the state machine."""

from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.commands import Command
from tests.unit.store.apply.machine import decoded, put_op, range_op

FREE = rpc.Compare(key=b"c/", target=rpc.Compare.CREATE, create_revision=0)
CLAIM = rpc.TxnRequest(compare=[FREE], success=[range_op(b"q/"), put_op(b"c/")])


def rise(machine, level):
    machine.apply(Command.LEVEL, LevelRequest(level=level))


def picked(machine, order, template=CLAIM):
    """The keys of the Txn for the first free item."""
    return [op.key for op in machine.applier.picker.pick(decoded(template), order).success]
