"""`Client.settings`: a model whose fields follow their keys.

`model` converts between fields and keys, and `live` follows the keys. While they are invalid,
`last_valid` finds and keeps the values that were valid before.
"""
