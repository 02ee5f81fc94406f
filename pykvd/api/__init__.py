"""What clients call: the gRPC services, their JSON gateway, the v2 API, and the HTTP pages."""
