"""The command line of pykvd. Read `dispatch`, `session`, then one of `commands`."""
