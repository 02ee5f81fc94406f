"""Flags: how they are declared, parsed and filled from the environment.

`values` has flags and the kinds of their values, `parser` the rules of the command line, `command`
the commands and groups that use both, `global_flags` the flags every command has.
"""
