"""The Txns of a queue worker's take, for the queue `q`."""

from pykvd.pb import rpc_pb2 as rpc
from tests.unit.store.apply.machine import delete_op, put_op, range_op

READY, JOB, RUN, WORKER = b"q#/ready/", b"q#/job/", b"q#/run/w/", b"q#/worker/w"
MOVING = [delete_op(READY), range_op(JOB), put_op(RUN, b"")]
POPPING = [delete_op(READY), delete_op(JOB)]
IS_OURS = rpc.Compare(key=WORKER, target=rpc.Compare.LEASE, lease=7)
