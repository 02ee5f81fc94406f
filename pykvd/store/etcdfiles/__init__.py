"""Reads and writes etcd's files: converts its database from and to a pykvd store, replays its log.

`database` reads, `conversion` copies in both directions, `log` reads the write-ahead log,
`replay` applies its entries that are newer than the database. `v2_log` reads the v2 store's files.
"""
