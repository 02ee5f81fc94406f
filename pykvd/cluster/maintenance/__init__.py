"""A member's background work: compaction, comparing members, automatic membership changes.

Read `periodic`, then one task, such as `autocompaction` or `consistency`.
"""
