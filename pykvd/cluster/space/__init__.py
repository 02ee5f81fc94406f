"""Keeps a member from running out of storage: the backend quota, and room on the disk.

Start reading at `admission`, which admits or refuses each write. `usage` compares the store's size
with the quota, `alarm` raises and lifts the alarm NOSPACE, `freeing` compacts and defragments, and
`reserve` preallocates disk space. `history_warning` warns the operator before uncompacted history
fills the store, and `history_size` measures it.
"""
