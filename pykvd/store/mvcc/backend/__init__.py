"""The store's LMDB file, and the thread that writes it.

Start at `backend`, which runs `jobs` on the `environment` and its `contents`. `export` makes
snapshots by `copying` pages.
"""
