"""Pure decisions about members. Read `startup_policy`, `bootstrap`, `changes`, `leadership`."""
