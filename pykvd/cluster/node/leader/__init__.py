"""A leader's work: `leases` and their `confirmation`, then `leadership` and `leader_transfer`."""
