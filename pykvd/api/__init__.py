"""What clients call. Read `v3` (gRPC), `gateway` (the same as JSON), `http` (pages), `v2`."""
