"""The leader's continuous backup; `pykvd.store.archive` has the formats and the storage.

Start reading at `archiver` (when to write), `archive_writer` (what) and `archive_formats`. Changes
come from the member (`source`) through `change_feed` (keys) and `change_journal` (the rest).
They wait for their upload in `backlog`, and on disk (`spilling`) if it is slow.
`own_timeline` finds this cluster's timeline, `archive_tip` its end, `archive_check` reads it back,
`archive_state` reports. `origin` and `relations` link it to other timelines, and `sole_writer`
notices another store in it, `marks` and `losses` a rollback. `pruner` removes old backups.
`schedule` has the times of the `jobs`, `review` lists everything, and `patience` limits a stop.
"""
