"""What a member records about requests. Read `request_timings`, `usage`, `slow`, `audit`."""
