"""The JSON gateway: every RPC as `POST /v3/...`, with the conventions of grpc-gateway.

`codec` converts messages, `routes` maps paths to RPCs, `unary` and `stream` put the calls of
`api.v3.calls` on HTTP, `gateway` answers requests with them, `openapi` describes the gateway.
"""

from pykvd.api.gateway.gateway import Gateway

__all__ = ["Gateway"]
