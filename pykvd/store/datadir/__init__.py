"""The files of a member: opens its directory, commits changes to it, removes compacted records."""
