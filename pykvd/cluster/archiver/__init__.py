"""The leader's continuous backup; `pykvd.store.archive` has the formats and the storage.

Start reading at `archiver` (when to write) and `archive_writer` (what to write).
Changes come from the member (`source`) through `change_feed` (keys) and `change_journal` (users,
roles and leases). They wait for their upload in `backlog`, and on disk (`spilling`) if the upload
is slow.

`own_timeline` finds this cluster's timeline, `archive_tip` finds its end, `archive_check` reads it
back, and `archive_state` holds the status. `origin` and `relations` link the timeline to others.
`sole_writer` notices a clone that writes into the timeline; `archive_position` and `losses` notice
that the data directory was rolled back. `pruner` removes old backups. `schedule` says when the
`jobs` are due, `review` lists the whole archive, and `upload_deadline` limits how long a stop waits
for uploads.
"""
