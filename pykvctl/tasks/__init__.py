"""Work of commands that takes more than one call: loads, mirrors, locks, key history."""
