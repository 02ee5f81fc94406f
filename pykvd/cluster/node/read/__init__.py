"""The read path: makes a read wait until this member's state is recent enough.

A read asks `local_reads`, and waits in `reads`; `large_writes` lets it pass a long write.
"""
