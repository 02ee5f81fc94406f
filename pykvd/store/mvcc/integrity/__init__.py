"""Finds damage in a data file (ADR 16).

Start at `verify`, which reads `pages` without LMDB and compares the checksums of records, tables
and store. `scrub` checks an open file, and `salvage_reader` reads what is left of a corrupt one.
"""
