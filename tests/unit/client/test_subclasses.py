"""An override of `put` gets from `put_json` what it got in 0.7.0, and newer options if given."""

from unittest.mock import MagicMock

import pytest

from pykvd.client import Client


@pytest.mark.parametrize(
    "given", [{}, {"ttl": 5}, {"prev_kv": True, "ignore_lease": True}, {"ignore_value": True}]
)
def test_put_json_passes_extra_options_to_a_subclass_override_of_put_only_if_they_are_given(given):
    put = MagicMock()
    with type("Subclass", (Client,), {"put": put})(transport=MagicMock()) as client:
        client.put_json("k", None, **given)
    assert put.call_args.kwargs == {"lease": None, "ttl": None, "timeout": None} | given
