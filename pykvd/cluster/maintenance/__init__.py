"""Background work on a running node: automatic compaction, backups, comparing members."""
