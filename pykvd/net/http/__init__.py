"""A small HTTP server for clients without gRPC.

`parser` turns bytes into requests (h11 parses heads that are not cached), `message` holds requests
and responses, `connection` is one socket of HTTP/1.1, `stream` one request on HTTP/2, `server` all
of them, `application` sends a request to its handler. `pykvd.api.http` has the paths and their
handlers.
"""

from pykvd.net.http.application import Application, Handler
from pykvd.net.http.exchange import Exchange
from pykvd.net.http.limits import HttpLimits
from pykvd.net.http.message import Head, Response
from pykvd.net.http.server import HttpServer

__all__ = [
    "Application",
    "Exchange",
    "Handler",
    "Head",
    "HttpLimits",
    "HttpServer",
    "Response",
]
