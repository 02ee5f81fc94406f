"""`Client.settings`: an object whose fields are updated when their keys change.

The program declares the fields in a dataclass or pydantic model. The module `model` converts
between fields and keys, and `live` watches the keys. While the stored values fail the model's
validation, `last_valid` finds the last ones that passed it.
"""
