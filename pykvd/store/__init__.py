"""The replicated state. Read `mvcc` (keys), `apply` (commands), `wal` and `datadir` (files)."""

from pykvd.common.platforms import require_unix

require_unix("this work on a server's files")
