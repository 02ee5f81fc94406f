"""Worker processes: they take the clients' connections; the main process remains the member.

`--workers N` starts them. A worker speaks TLS, HTTP/2 and gRPC. What calls ask for is done by the
main process, whose handlers check and carry out everything as for connections of its own.

- `channel` carries records between the two, a batch for each turn of the loop.
- `link` is the main process's end of a channel, `front` the worker's.
- `copies` lets a worker answer Ranges of single keys without the main process.
- `http` passes connections on that speak HTTP/1.1.
- `processes` starts, replaces and ends the workers; `__main__` is one, and `setup` its settings.
"""
