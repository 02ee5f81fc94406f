"""Loads certificates, and judges them as Go does. Read `pem` first."""
