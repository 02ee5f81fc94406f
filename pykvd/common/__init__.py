"""Small modules that server, client and command line share. Read `etcd` first."""
