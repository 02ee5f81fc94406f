"""The wire protocols: HTTP/2 with gRPC, HTTP/1.1 and TLS."""
