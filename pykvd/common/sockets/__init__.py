"""Names, addresses and connections. Read `racing` first."""
