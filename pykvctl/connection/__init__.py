"""Connects to the servers. Read `endpoints`, `client`, `attempts`, then `diagnosis`."""
