"""The work that only a leader does: expiring leases, counting quotas, handing leadership over.

`leader` builds `leases`, `quotas` and `leadership`.
"""
