"""The write path: batches commands into Raft entries, and applies the committed entries.

A write passes through the modules `proposal` and `proposals`, then Raft, and then `apply_queue`,
`writes` and `batches`.

A member has at most two entries proposed but not yet applied, or up to 20 small ones if disks or
links are slow. If a connection loses an entry on its way to the leader, Raft sends it again
(`pykvd.raft.forwarding`).

A proposal names the term in which it was made, and only that term's leader accepts it. So once a
member has applied an entry of a later term, its older proposals that are still unapplied can never
be committed. It proposes those again, and none takes effect twice.
"""
