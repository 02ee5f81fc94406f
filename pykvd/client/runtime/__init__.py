"""The client inside a process: its threads, forks and log."""
