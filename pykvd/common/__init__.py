"""Small modules that server, client and command line share. Read `etcd` first.

`status` must keep its place: the pickles of a client's errors name it.
"""
