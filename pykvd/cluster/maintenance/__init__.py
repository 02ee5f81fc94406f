"""Background work on a running node: automatic compaction, repair, comparing members."""
