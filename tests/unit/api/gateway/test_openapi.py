"""The description of the gateway: kept up to date, valid, and with every RPC in it."""

import subprocess
import sys
from pathlib import Path

import pytest
from openapi_spec_validator import validate

from pykvd.api.gateway.openapi import describe
from pykvd.api.gateway.routes import ROUTES
from pykvd.pb import rpc_pb2, v3election_pb2, v3lock_pb2

ROOT = Path(__file__).resolve().parents[4]
#: etcd has no path for it either.
WITHOUT_PATH = {("etcdserverpb.KV", "RangeStream")}


def test_the_committed_openapi_file_matches_the_generated_file(tmp_path: Path) -> None:
    fresh = tmp_path / "openapi.json"
    script = [sys.executable, str(ROOT / "scripts" / "openapi.py"), str(fresh)]
    subprocess.run(script, check=True, timeout=60, cwd=ROOT)
    kept = ROOT / "docs" / "openapi.json"
    assert fresh.read_text() == kept.read_text(), "run `make generate`"


@pytest.mark.slow
def test_the_generated_openapi_description_passes_validation() -> None:
    validate(describe())


def test_every_rpc_has_an_http_route_unless_listed_as_exempt() -> None:
    methods = {
        (service.full_name, method.name)
        for module in (rpc_pb2, v3lock_pb2, v3election_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }
    assert methods - set(ROUTES.values()) == WITHOUT_PATH
