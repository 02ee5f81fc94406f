"""bbolt files, the format of etcd's `db` and snapshots: `reader` reads them, `writer` makes them.

A file is a B+ tree of buckets, each of which is a B+ tree of keys and values. The reader uses a
memory map and the writer works in one pass, so neither keeps more than a few pages in memory.
"""
