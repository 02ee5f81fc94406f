"""Works on the directory of a stopped member: `directory` locks it, `verify` checks it.

It needs neither a server nor an event loop, and refuses a directory that is in use.
"""

from pykvd.common.platforms import require_unix

require_unix("this work on a server's files")
