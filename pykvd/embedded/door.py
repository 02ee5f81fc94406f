"""The import path of `ForkedError` since 0.1.0; `pykvd.ForkedError` is the same class."""

from pykvd.api.v3.in_process import ForkedError

__all__ = ["ForkedError"]
