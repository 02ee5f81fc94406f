"""The leader's continuous backup; `pykvd.store.archive` has the formats and the storage."""
