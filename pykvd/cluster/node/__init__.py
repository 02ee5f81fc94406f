"""The node: proposes, replicates and applies the commands of one member, and sends responses.

Start reading at `node` (which builds the node's parts) and `driver` (the I/O of Raft), then follow
a request through `write` or `read`. `raft_events`, `peer_events` and `apply_events` pass events on
to the parts that they concern. `leader` has what only a leader does, `reconfigurer` changes the
membership, and `snapshot_transfer` helps a member that is behind.

`Node.writes`, `Node.reads` and `Node.leader` build the parts in `write`, `read` and `leader`.
`observation` measures requests and writes the audit log. Services mostly use these parts:

- `LocalMember`: this member's ids, settings and role.
- `Applier`: the replicated state, which is the store, leases, users and members.
- `Proposals`: passes writes to Raft, and responds to their callers.
- `LocalReads`: the wait before a linearizable read.
- `Peers`: calls to other members, and their handlers.
"""
