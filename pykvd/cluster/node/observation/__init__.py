"""What a member records about requests: latencies, load by client, slow requests, the audit log.

Read `request_timings`, `usage`, `slow`, `audit`.
"""
