"""The command line of pykvd. Read `dispatch`, `session`, then one of `commands`.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before its run.
"""
