"""The blocking client. Read `client`, then `runner`, which does the I/O of its calls."""
