"""How a call reaches a member, without I/O. Read `steps`, then `engine` and `attempts`."""
