"""The wire protocols. Read `transport` (HTTP/2 with gRPC), `http` (HTTP/1.1), then `tls`."""
