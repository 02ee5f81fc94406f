"""A member's files. Read `directory` and `storage` (opening), then `committer` and `sweeper`."""
