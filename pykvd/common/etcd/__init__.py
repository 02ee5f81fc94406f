"""What both ends know of etcd's API. Read `errors` and `methods` first."""
