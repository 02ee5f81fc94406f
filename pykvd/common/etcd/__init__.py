"""What both server and client know of etcd's API. Read `errors` and `methods` first."""
