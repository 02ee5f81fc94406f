"""Terminals, signals and other programs. Read `streams`, `interrupts`, then `fancy`."""
