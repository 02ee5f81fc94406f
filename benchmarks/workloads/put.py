"""Put of 256 bytes to random keys, by 1, 100 and 1000 clients, and with deadlines."""

import asyncio
import time

from benchmarks.closed_loop import CallSource, ClosedLoop, Outcome, Share, close_all, connect_many
from benchmarks.connection import call
from benchmarks.headers import Method
from benchmarks.messages import Template
from benchmarks.workload import Workload
from pykvd.pb import rpc_pb2

KEY_FORMAT = b"put/%016d"
VALUE = bytes(range(256))
_KEY_COUNT = 100_000


def put_calls(share: Share, *, deadline: bool = False, value: bytes = VALUE) -> CallSource:
    """Puts to random keys of `KEY_FORMAT`."""
    method = Method("/etcdserverpb.KV/Put", share.authority, deadline=deadline)
    placeholder = KEY_FORMAT % 0
    template = Template(rpc_pb2.PutRequest(key=placeholder, value=value), placeholder)
    random = share.random.random
    return lambda: (method, template.fill(KEY_FORMAT % (random() * _KEY_COUNT)))


def put_calls_with_deadline(share: Share) -> CallSource:
    """The same with a `grpc-timeout` that is new to the dynamic table on every call."""
    return put_calls(share, deadline=True)


async def at_random_times(rate: int, share: Share) -> Outcome:
    """Puts that do not wait for each other."""
    outcome, next_call, random = Outcome(), put_calls(share), share.random
    connections = await connect_many(share.port, 1)

    async def put() -> None:
        sent = time.monotonic_ns()
        await call(connections[0], *next_call())
        if share.begin_ns <= (now := time.monotonic_ns()) < share.end_ns:
            outcome.latencies.record(now - sent)

    puts, due = [], time.monotonic()
    try:
        while (due := due + random.expovariate(rate)) < share.end_ns / 1e9:
            await asyncio.sleep(due - time.monotonic())
            puts.append(asyncio.create_task(put()))
        await asyncio.gather(*puts)
    finally:
        close_all(connections)
    return outcome


PUT_WORKLOADS = (
    Workload("put-1", "Put 256 B, 1 client", ClosedLoop(1, 1, put_calls), single_process=True),
    Workload("put-100", "Put 256 B, 100 clients, 10 connections", ClosedLoop(100, 10, put_calls)),
    Workload(
        "put-1000", "Put 256 B, 1000 clients, 100 connections", ClosedLoop(1000, 100, put_calls)
    ),
    Workload(
        "put-deadline-100",
        "Put 256 B with a new deadline each, 100 clients",
        ClosedLoop(100, 10, put_calls_with_deadline),
    ),
)
