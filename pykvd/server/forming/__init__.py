"""How a member bootstraps, joins or rejoins its cluster, and keeps out of a second one (ADR 9).

`cluster/autopilot/startup_policy.py` makes the decisions, and `cluster/discovery` asks the other
members. Read in this order:

- `bootstrap`: what a member without data starts from. `initial_cluster` checks its list of
  members; `peer_urls` compares their addresses, and `resolving` waits for their names.
- `split_brain_guard`: whether a member with data may vote and lead, by the reports that
  `peer_poller` collects. Before their first vote, the initial members compare their `initial_data`.
- `rejoining`: a removed or corrupt member sets its data aside, and joins as a new one.
- `addresses`: a member restarts with its data at other peer URLs.
- `advice` and `etcd_directory`: the texts for an operator whose member cannot take part.
"""
