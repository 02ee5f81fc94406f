"""grpc.health.v1.Health/List tells of everything that Check can be asked for."""

from __future__ import annotations

from pykvd.pb import health_pb2
from tests.harness import PYKVD, Client, running
from tests.harness.methods import HEALTH, HEALTH_LIST


def test_the_grpc_health_list_call_reports_every_service_as_serving() -> None:
    with running(PYKVD) as server, Client(server.endpoint) as client:
        statuses = client.call(HEALTH_LIST).statuses
        assert {"", "etcdserverpb.KV", "etcdserverpb.Watch"} < set(statuses)
        for name, found in statuses.items():
            assert found.status == health_pb2.HealthCheckResponse.SERVING
            assert client.call(HEALTH, health_pb2.HealthCheckRequest(service=name)) == found
