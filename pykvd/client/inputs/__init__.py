"""Checks and converts what a program passes in. Read `arguments` first."""
