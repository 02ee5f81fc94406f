"""Proxies in front of a cluster, without data of their own.

`forwarding` forwards TCP connections unchanged (`pykvd gateway start`, and members whose discovery
cluster is full). `grpc` answers for the cluster and combines equal requests of many clients (`pykvd
grpc-proxy start`). `commands` has their flags.
"""

from pykvd.common.platforms import require_unix

require_unix("pykvd's proxy")
