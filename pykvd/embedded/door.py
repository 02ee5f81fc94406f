"""The documented import path of `ForkedError`."""

from pykvd.api.v3.in_process import ForkedError

__all__ = ["ForkedError"]
