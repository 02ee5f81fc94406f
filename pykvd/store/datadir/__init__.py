"""The files in a member's data directory: opening them, committing to them, and compacting them.

Start reading at `directory`, `founding` and `storage`, then `committer` and `sweeper`.
"""
