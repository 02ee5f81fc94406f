"""The multi-version key-value store: an in-memory index over records kept in LMDB.

Start reading at `record`, `index` and `store`, which the event loop drives. `reads` and `ranges`
serve Ranges. `backend` has the file and its thread, and `integrity` the checks of that file.
"""
