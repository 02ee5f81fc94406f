"""A member's space: `owner` keeps the quota and the alarm NOSPACE, `reserve` takes disk space.

`history_warning` tells the operator in time that nobody compacts.
"""
