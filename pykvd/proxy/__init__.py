"""Proxies in front of a cluster, without data of their own.

`forwarding` forwards TCP connections unchanged, for `pykvd gateway start` and for members whose
discovery cluster is full. `grpc` serves the API on behalf of the cluster and combines equal
requests of many clients, for `pykvd grpc-proxy start`. `commands` has the flags of both.
"""

from pykvd.common.platforms import require_unix

require_unix("pykvd's proxy")
