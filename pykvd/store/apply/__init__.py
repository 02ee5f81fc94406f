"""What a committed command does: synchronous, deterministic, the same on every member.

Start reading at `commands` (their encoding) and `applier`, then `writes` and `txn`. `validate`
checks a request before it is proposed; `permissions` and `quota_check` when it is applied.
"""
