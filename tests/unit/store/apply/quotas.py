"""Setting and using the quota of a prefix in the state machine."""

from pykvd.common.etcd.errors import Failure
from pykvd.pb import quota_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import BatchId, Command, decode_commands, encode_batch

NO_SPACE = str(Failure.NO_SPACE.error()).encode()


def run(machine, command, request):
    """Apply a request as it comes out of the log, which takes the short paths."""
    data = encode_batch(BatchId(1, 1), 0, [(command, request.SerializeToString())])
    return machine.apply(*next(decode_commands(data))[:3])


def limit(machine, prefix, **limits):
    return machine.apply(Command.QUOTA_SET, pb.QuotaSetRequest(prefix=prefix, **limits))


def grow(machine, key, by):
    [(_, value)] = machine.get(key)
    request = rpc.PutRequest(key=key, value=bytes(len(value) + by))
    return run(machine, Command.PUT, request) != NO_SPACE
