"""A write that has waited for room."""

from unittest.mock import AsyncMock, Mock

import pytest

from pykvd.cluster.space.admission import Space
from pykvd.common.etcd.errors import RpcError


async def test_a_write_is_not_applied_if_its_client_cancelled_while_it_waited_for_storage_space():
    call, write = Mock(done=False), Mock()
    space = Mock(make_room=AsyncMock(side_effect=lambda *_, **__: setattr(call, "done", True)))
    with pytest.raises(RpcError, match="canceled"):
        await Space.write_later(space, call, 1, write)
    write.assert_not_called()
