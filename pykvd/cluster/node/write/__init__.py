"""The write path: batches commands into Raft entries, and applies the committed entries.

A write passes `proposal`, `proposals`, Raft, `apply_queue`, `writes` and `batches`.
"""
