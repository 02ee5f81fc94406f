"""Pages follow the size of the values."""

import pytest

from pykvd.client.services.paging import advance_page
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.pb.rpc_pb2 import RangeRequest


@pytest.mark.parametrize(
    ("size", "most", "limit"), [(1, 1000, 32), (1, 10, 10), (1_000_000, 1000, 4), (5 << 20, 9, 1)]
)
def test_the_next_range_page_starts_after_the_last_key_with_a_limit_fitted_to_value_size(
    size, most, limit
):
    request = RangeRequest(key=b"a", limit=8)
    advance_page(request, [KeyValue(key=key, value=bytes(size)) for key in (b"a", b"b")], most)
    assert request == RangeRequest(key=b"b\0", limit=limit)
