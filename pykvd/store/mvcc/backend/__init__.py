"""The LMDB file and its thread.

Start at `backend`, which runs `jobs` on the `environment` and its `contents`. `export` makes
snapshots by `copying` pages.
"""
