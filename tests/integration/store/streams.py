"""Reading a range through RangeStream."""

from pykvd.pb import rpc_pb2 as rpc
from tests.integration.store.serving import TIMEOUT_S, Client


async def streamed(client: Client, request: rpc.RangeRequest) -> list[rpc.RangeResponse]:
    method = client.channel.unary_stream(
        "/etcdserverpb.KV/RangeStream",
        request_serializer=rpc.RangeRequest.SerializeToString,
        response_deserializer=rpc.RangeStreamResponse.FromString,
    )
    call = method(request, timeout=TIMEOUT_S)
    return [message.range_response async for message in call]
