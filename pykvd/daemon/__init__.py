"""`pykvd.open`: one server process for a directory, shared by all processes that use it.

docs/adr/0017-a-daemon-for-a-directory.md has the design. Read in this order:

- `protocol`: the files and messages that both sides know.
- In the application: `opening` has `open`, `database` and `aio` the clients, `location` their
  directory; `attachment` finds or starts their daemon, and `spawning` runs the launcher.
- In the daemon: `__main__` is the launcher, `process` runs the server, `control` serves callers
  as `callers` and `changes` decide, and `handover` passes them to the next daemon.
- `settings`: from the caller's `Config` to the server's; `protections` adds to it, or refuses it.
- For rarer cases: `joining`, `preloading`.
- `owned_locks` lists the locks of a process, and `reaper` frees them when it has ended.
"""

from pykvd.common.platforms import require_unix

require_unix("pykvd.open")
