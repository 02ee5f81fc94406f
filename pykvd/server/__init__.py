"""Puts a member together, and runs it as a process.

`member` is the server on an event loop, `running` starts and stops its parts, and `process` runs it
with signals and exit codes. `bootstrap` decides what a member without data starts from, and
`maintenance` runs the background work. `settings` and `loop_transport` are for embedded servers.
"""
