"""Delivers the store's changes to watchers.

Start reading at `watcher` (who wants a key), then `hub` (sending events) and `responses`.
"""
