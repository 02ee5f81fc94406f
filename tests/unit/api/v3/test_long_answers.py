"""An answer that is written as it is read keeps to its announced size, and to the permissions."""

from unittest.mock import Mock

import pytest

from pykvd.api.v3 import answer_memory
from pykvd.api.v3.paced_answers import PacedAnswers
from pykvd.api.v3.read_scheduler import CHANGED_TEXT, ResponseBuilder
from pykvd.client import AsyncClient, errors
from pykvd.common.status import Code, RpcError
from tests.unit.api.v3.secured import READ, secured


class PartedCall(Mock):
    buffered = 0

    def begin_reply(self, size, writable):
        pass


def answer(call, *, announced, written):
    builder = ResponseBuilder(call)
    builder.begin(announced)
    builder.add([bytes(written)])
    builder.reply()


def test_a_streamed_response_of_the_announced_size_succeeds():
    call = PartedCall()
    answer(call, announced=10, written=10)
    call.end_reply.assert_called_once()


@pytest.mark.parametrize("written", [0, 9, 11])
def test_a_streamed_response_that_differs_from_its_announced_size_fails(written):
    call = PartedCall()
    with pytest.raises(RpcError) as caught:
        answer(call, announced=10, written=written)
    assert (caught.value.code, caught.value.message) == (Code.UNAVAILABLE, CHANGED_TEXT)
    call.end_reply.assert_not_called()


@pytest.mark.parametrize("kept", [(b"a", b"b"), (b"b", b"c")], ids=["start", "end"])
async def test_a_range_read_in_progress_is_denied_if_the_user_loses_access_to_part_of_the_range(
    tmp_path, monkeypatch, kept
):
    send = PacedAnswers.send

    async def revoke_and_send(*arguments):
        await member.grant([(READ, *kept)])
        await send(*arguments)

    monkeypatch.setattr(answer_memory, "AHEAD_BYTES", 0)
    async with secured(tmp_path, port=0) as member:
        member.node.store.step = 1
        await member.grant([(READ, b"a", b"c")])
        for key in (b"a", b"b", b"bb"):
            await member.root("KV.Put", key=key, value=bytes(answer_memory.UNRESERVED_ANSWER_BYTES))
        endpoint = "{}:{}".format(*member.addresses[0])
        async with AsyncClient(endpoint, user="user", password="secret", timeout=60) as client:
            assert len((await client.range("a", "c")).kvs) == 3
            monkeypatch.setattr(PacedAnswers, "send", revoke_and_send)
            with pytest.raises(errors.PermissionDenied):
                await client.range("a", "c")
