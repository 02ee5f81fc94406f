"""A running member: its node, its peers, and how it joins and maintains the cluster."""
