"""Power cuts for real processes. `kill -9` cannot show a missing sync: it keeps the page cache.

1. A scenario (`scenarios.py`, `tools.py`) runs members with `recorder.c` preloaded (`cluster.py`).
   It appends every write, sync, creation, rename and removal to one journal (`journal.py`), and the
   clients add their acknowledgements (`writers.py`).
2. A model of the disks (`disks.py`, `file.py`) replays the journal. Without a cut it must reproduce
   the real files byte for byte, so a call that the recorder does not know fails the test.
3. At chosen steps (`cuts.py`) the model loses some or all of what was not synced. Real members must
   start on those files, have every acknowledged write, agree, and raise no alarm (`checks.py`).

A seed does not fix the timing of processes, so a failure also keeps the files of its cut.
"""
