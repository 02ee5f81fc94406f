"""The documented import path of the embeddable server, which `pykvd.server.member` implements."""

from pykvd.server.member import Server
from pykvd.server.running import RemovedError

__all__ = ["RemovedError", "Server"]
