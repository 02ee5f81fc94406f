"""A read asks `local_reads`, and waits in `reads`; `large_writes` lets it pass a long write."""
