"""When progress notices are sent."""

from collections.abc import Callable
from pathlib import Path

import grpc.aio

from pykvd.pb import rpc_pb2 as rpc
from tests.integration.store.serving import TIMEOUT_S, serving


async def test_a_watch_gets_no_progress_notices_before_its_start_revision_exists(
    tmp_path: Path,
) -> None:
    """Of progress that is asked for, and of periodic progress."""
    interval = {"watch_progress_notify_interval": 0.1}
    async with serving(tmp_path, **interval) as client:
        revision = await client.put(b"k")
        method = client.channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=rpc.WatchRequest.SerializeToString,
            response_deserializer=rpc.WatchResponse.FromString,
        )
        stream = method(timeout=TIMEOUT_S)
        ask = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())
        await stream.write(create(watch_id=1, start_revision=revision + 1, progress_notify=True))
        await stream.write(create(watch_id=2, progress_notify=True))
        await stream.write(ask)
        assert [(await stream.read()).watch_id for _ in range(2)] == [1, 2]
        # The second watch has periodic notices, the first none, and there is none for both.
        assert [(await stream.read()).watch_id for _ in range(3)] == [2, 2, 2]
        await client.put(b"other")
        await stream.write(ask)
        told = await until(stream, lambda answer: answer.watch_id == -1)
        assert told.header.revision == revision + 1
        await until(stream, lambda answer: answer.watch_id == 1)
        stream.cancel()


def create(**options: int) -> rpc.WatchRequest:
    return rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k", **options))


async def until(
    stream: grpc.aio.StreamStreamCall, condition: Callable[[rpc.WatchResponse], bool]
) -> rpc.WatchResponse:
    """The next response that the condition holds for."""
    while not condition(answer := await stream.read()):
        pass
    return answer
