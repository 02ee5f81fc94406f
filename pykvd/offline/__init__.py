"""Tools for snapshot files and for the directory of a stopped member: restore, verify, convert.

Start reading at `restore`. `directory` locks a member's directory, `verify` checks it, and
`salvage` saves what is intact in a corrupt store. The tools need neither a server nor an event
loop, and refuse a directory that is in use.
"""

from pykvd.common.platforms import require_unix

require_unix("this work on a server's files")
