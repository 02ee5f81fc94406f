"""What a member measures and records about its requests: timings, load, and the audit log."""
