"""`Client.settings`: an object whose fields are updated when their keys change.

`model` converts between fields and keys, and `live` watches the keys. While the stored values are
invalid, `last_valid` finds and keeps the ones that were valid before.
"""
