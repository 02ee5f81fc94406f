"""History, revert and undo, as plans for the engine. Other calls need nothing from this package.

Read in this order:

- `history` reads past changes. `replaying` streams them, behind etcd's proxy by `proxied_search`.
- `reverting` gives keys their earlier values: it finds the `differences`, and writes them with
  `guarded_writes`. `pykvctl import` and `backup restore` use those two as well.
- `undoing` takes back the change of a key, and `undoing_prefix` the deletion of a prefix, which
  `undo_choice` and `accidents` choose.
- For their warnings and hints: `delays`, `neighbours`, `restores`, and the files `*_advice`.
"""
