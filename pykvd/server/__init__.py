"""Puts a member together, and runs it as a process.

`running` starts and stops a member's parts, and `lifecycle` decides when it rejoins or leaves.
`member` is the server on an event loop, and `process` runs that with signals and exit codes.
`forming` has how a member bootstraps or joins a cluster, and `maintenance` runs the background
work. `settings`, `embedding` and `loop_transport` are for embedded servers, and `unattended` for
that of `pykvd.open`.
"""

from pykvd.common.platforms import require_unix

require_unix("pykvd's server")
