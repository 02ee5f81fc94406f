"""The path by which programs and pickles of earlier releases name `pykvd.open` and its client."""

from pykvd.daemon.database import ClientOptions, Database
from pykvd.daemon.opening import open  # noqa: A004

__all__ = ["ClientOptions", "Database", "open"]
