"""Works on the directory of a stopped member: `directory` locks it, `verify` checks it.

It needs neither a server nor an event loop, and refuses a directory that is in use.
"""
