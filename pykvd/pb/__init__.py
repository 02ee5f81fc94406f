"""Generated protobuf messages of the etcd v3 API, and stubs for grpcio; see `make generate`."""
