"""The write path: batches commands into Raft entries, and applies the committed entries.

A write passes `proposal`, `proposals`, Raft, `apply_queue`, `writes` and `batches`.

A member has two entries in flight, and up to 20 small ones on slow disks or links. Raft repeats the
entries that a connection loses (`pykvd.raft.forwarding`).

Only the leader of a proposal's term accepts it. So a member that applies the first entry of a later
term knows which of its proposals are in no log, and proposes those again; none takes effect twice.
"""
