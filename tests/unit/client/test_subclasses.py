"""A method that calls another public one passes on only the options that its caller gave."""

from unittest.mock import MagicMock

import pytest

from pykvd.client import Client


@pytest.mark.parametrize(
    ("method", "arguments", "overridden", "options"),
    [
        ("put_json", ("k", 1), "put", {"lease": 0, "ttl": 5, "timeout": 1}),
        ("put_json", ("k", 1), "put", {"prev_kv": True, "ignore_lease": True}),
        ("put_json", ("k", None), "put", {"ignore_value": True}),
        ("put_if_absent", ("k", "v"), "compare_and_swap", {"lease": 0, "ttl": 5, "timeout": 1}),
        ("get_text", ("k",), "get", {"timeout": 1}),
        ("get_json", ("k",), "get", {"timeout": 1}),
    ],
)
def test_an_override_gets_only_the_given_options(method, arguments, overridden, options):
    override = MagicMock(return_value=None)
    with type("Subclass", (Client,), {overridden: override})(transport=MagicMock()) as client:
        getattr(client, method)(*arguments)
        getattr(client, method)(*arguments, **options)
    assert [call.kwargs for call in override.call_args_list] == [{}, options]


@pytest.mark.parametrize("options", [{}, {"timeout": 1}])
@pytest.mark.parametrize(("kind", "overridden"), [("lock", "acquire"), ("election", "campaign")])
def test_a_block_passes_on_only_a_given_timeout(kind, overridden, options):
    override = MagicMock(side_effect=InterruptedError)
    with Client(transport=MagicMock()) as client:
        recipe = getattr(client, kind)("locks/a", **options)
        setattr(recipe, overridden, override)
        with pytest.raises(InterruptedError), recipe:
            pass
    assert override.call_args.kwargs == options
