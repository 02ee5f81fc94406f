"""What a committed command does: synchronous, deterministic, the same on every member."""
