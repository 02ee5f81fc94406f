"""Watches. Read `watcher` (who wants a key), `hub` (sending events), then `responses`."""
