"""The files that `pykvctl init` writes for a cluster.

`folder` has their layout and what changes it, `authority` the CA, `hosts` the settings of a member;
`files/` is copied as it is. Nothing here opens a connection.
"""
