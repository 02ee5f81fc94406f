from tests.integration.store.filled import emptied, filled, member  # noqa: F401 - fixtures
