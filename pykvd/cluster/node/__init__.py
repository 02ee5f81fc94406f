"""The node: propose, replicate, apply, answer.

Start reading at `node` (the parts) and `driver` (the I/O of Raft), then follow a request through
`write` or `read`. `raft_events`, `peer_events` and `apply_events` call the parts. `leader` has what
only a leader does, `reconfigurer` changes the membership, and `snapshot_transfer` helps a member
that is behind.
"""
