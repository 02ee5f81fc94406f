"""The names of the package are loaded when they are used."""

from __future__ import annotations

import pytest

from pykvd.net import transport


def test_every_exported_name_loads_and_unknown_names_raise() -> None:
    for name in transport.__all__:
        assert callable(getattr(transport, name))
    with pytest.raises(AttributeError):
        _ = transport.nothing
