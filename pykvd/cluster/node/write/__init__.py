"""A write passes `admission`, `proposals`, Raft, `apply_queue`, `entries` and `batches`."""
