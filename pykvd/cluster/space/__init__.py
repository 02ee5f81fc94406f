"""Keeps a member from running out of storage: the backend quota, and room on the disk.

Start reading at `admission`, which admits writes within the quota that `usage` measures against.
`alarm` raises and lifts the alarm NOSPACE, `freeing` compacts and defragments, `reserve`
preallocates disk space, and `history_warning` tells the operator in time that nobody compacts.
"""
