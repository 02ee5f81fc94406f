"""`Client.settings`: `model` converts between fields and keys, and `live` follows the keys."""
