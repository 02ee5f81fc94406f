"""The node: proposes, replicates and applies the commands of one member, and sends responses.

Start reading at `node` (the parts) and `driver` (the I/O of Raft), then follow a request through
`write` or `read`. `raft_events`, `peer_events` and `apply_events` call the parts. `leader` has what
only a leader does, `reconfigurer` changes the membership, and `snapshot_transfer` helps a member
that is behind.
"""
