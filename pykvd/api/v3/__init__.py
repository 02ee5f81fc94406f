"""The services of the etcd v3 API, one per file: requests in, commands or replies out."""
