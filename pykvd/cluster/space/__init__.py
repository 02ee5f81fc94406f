"""Keeps a member from running out of storage: the backend quota, and room on the disk.

`admission` enforces the quota and the alarm NOSPACE, `reserve` preallocates disk space, and
`history_warning` tells the operator in time that nobody compacts.
"""
