"""Reading a member's /metrics over TLS."""

from pathlib import Path

import pykvd
from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.metrics import read_metrics
from pykvctl.options.global_flags import from_flags
from tests.harness.certificates import CertificateAuthority
from tests.harness.ports import free_port


def test_metrics_are_fetched_over_tls_with_only_an_intermediate_ca_as_cacert(
    tmp_path: Path,
) -> None:
    authority = CertificateAuthority(tmp_path, signed_by=CertificateAuthority(tmp_path, "root"))
    pair = authority.issue("server")
    url = pykvd.URL.parse(f"https://127.0.0.1:{free_port()}")
    config = pykvd.Config(
        listen_client_urls=(url,),
        advertise_client_urls=(url,),
        listen_peer_urls=(),
        cert_file=str(pair.cert),
        key_file=str(pair.key),
    )
    flags = from_flags({"cacert": str(authority.file)})
    with pykvd.serve(config, data_dir=tmp_path / "data") as server:
        endpoint = Endpoint(server.endpoint, server.endpoint, server.endpoint, tls=True)
        assert read_metrics(endpoint, flags, 10.0)["etcd_server_has_leader"] == 1
