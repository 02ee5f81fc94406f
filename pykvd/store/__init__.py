"""The replicated state. Read `mvcc` (keys), `apply` (commands), `wal` and `datadir` (files)."""
