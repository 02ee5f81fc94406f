"""The generated protobuf code is what `scripts/protos.py` makes of `protos/`."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import grpc
import pytest

ROOT = Path(__file__).resolve().parents[2]
GENERATED = ROOT / "pykvd" / "pb"


def test_committed_protobuf_code_matches_freshly_generated_code(tmp_path: Path) -> None:
    pytest.importorskip("grpc_tools")
    script = [sys.executable, str(ROOT / "scripts" / "protos.py"), str(tmp_path)]
    subprocess.run(script, check=True, timeout=60, cwd=ROOT)
    fresh = {path.name: path.read_text() for path in tmp_path.glob("*_pb2*.py*")}
    kept = {path.name: path.read_text() for path in GENERATED.glob("*_pb2*.py*")}
    assert fresh.keys() == kept.keys()
    stale = [name for name in sorted(fresh) if fresh[name] != kept[name]]
    assert not stale, f"run `make generate`: {', '.join(stale)}"


def test_every_rpc_in_the_proto_files_has_a_generated_grpc_stub_method() -> None:
    with grpc.insecure_channel("127.0.0.1:1") as channel:  # never connected
        for path in GENERATED.glob("*_pb2.py"):
            services = import_module(f"pykvd.pb.{path.stem}").DESCRIPTOR.services_by_name
            for name, service in services.items():
                stub = getattr(import_module(f"pykvd.pb.{path.stem}_grpc"), f"{name}Stub")(channel)
                assert vars(stub).keys() == set(service.methods_by_name)
