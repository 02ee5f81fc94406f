"""The calls `history`, `revert` and `undo`, as generators of I/O steps (see `core.steps`).

Read in this order:

- `history` reads past changes. `replaying` streams them from a watch, and uses `proxied_search` if
  etcd's proxy is in between.
- `reverting` gives keys their earlier values: it finds the `differences`, and writes them with
  `guarded_writes`. `pykvctl import` and `backup restore` use those two as well. `unwritten` keeps
  the old values until they are written.
- `undoing` takes back the change of a key, and `undoing_prefix` the deletion of a prefix.
  `undo_choice` and `accidents` choose which deletion that is.
- `delays`, `neighbours`, `restores` and the files `*_advice` supply warnings and hints.
"""
