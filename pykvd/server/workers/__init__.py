"""Worker processes: they serve client connections; the main process remains the member.

`--workers N` starts them. A worker speaks TLS, HTTP/2 and gRPC. The main process checks and runs
the calls, with the same handlers as for its own connections.

- `channel` carries records between the two, one batch per loop iteration.
- `link` is the main process's end of a channel, `front` the worker's.
- `relayed_call` passes a large reply through it in parts.
- `read_cache` lets a worker serve Ranges of single keys without the main process.
- `http_relay` forwards plain HTTP to the main process.
- `processes` starts, replaces and stops the workers; `__main__` runs one, `setup` has its settings.
"""
