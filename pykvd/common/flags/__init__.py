"""Go's rules of flags and their error texts, on click; `pykvd` and `pykvctl` are built on this.

`values` has options and the types of their values, `commands` has commands and groups.
"""
