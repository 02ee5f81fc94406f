"""Servers inside a program: a server in a thread of its own, and clusters of them.

`pykvd.server.member.Server` is the server. `background` runs it in a thread, `cluster` runs several
as members of one cluster; `thread_transport` implements `pykvd.client.transport` for clients in
other threads, by way of `pykvd.api.v3.in_process`. `__main__` is `make cluster`.
"""

from pykvd.common.platforms import require_unix

require_unix("pykvd's server")
