"""Small modules that server, client and command line share. Read `errors` and `methods` first."""
