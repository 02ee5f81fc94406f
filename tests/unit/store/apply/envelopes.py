"""Sending writes in envelopes to the state machine."""

from contextlib import closing

import pytest

from pykvd.common.etcd.errors import RpcError
from pykvd.common.steps import finish
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import ENVELOPED, BatchId, Command, decode_commands, encode_batch
from pykvd.store.apply.identified import start_identified
from pykvd.store.auth.identity import Identity
from tests.unit.store.apply.machine import Machine

EPOCH = 0x1111111111111111


@pytest.fixture
def machine():
    with closing(Machine()) as made:
        made.apply(Command.LEVEL, LevelRequest(level=4, identity="1" * 32))
        yield made


def send(machine, request, sequence=1, user=None, leases=(), **fields):
    """The answer or the error's text; the write goes through the log's encoding."""
    command = Command.PUT if isinstance(request, rpc.PutRequest) else Command.TXN
    write = WriteRequest(epoch=EPOCH, writer=bytes(16), sequence=sequence, **fields)
    write.request = request.SerializeToString()
    write.leases.extend(rpc.LeaseGrantRequest(ID=each, TTL=60) for each in leases)
    data = encode_batch(BatchId(1, 1), 0, [(command | ENVELOPED, write.SerializeToString())])
    ((command, request, _, write),) = decode_commands(data)
    applier = machine.applier
    caller = user and Identity(user, applier.auth.revision)
    try:
        outcome = start_identified(applier, applier.start, write, command, request, caller)
        return outcome if isinstance(outcome, bytes) else finish(outcome)
    except RpcError as error:
        return error.message


def restart(machine):
    machine.commit()
    machine.reload()
