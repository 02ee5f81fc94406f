"""Loads certificates, and judges them as Go does. Read `contexts` first."""
