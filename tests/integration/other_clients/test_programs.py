"""Traefik and SeaweedFS' filer keep their state in a cluster, through its leader's death."""

import json
from pathlib import Path

import pytest

import pykvd
from tests.harness import free_port, wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.other_clients.programs import fetch, kill_leader, needs, program


@needs("traefik", "traefik")
def test_traefik_picks_up_route_changes_before_and_after_a_leader_kill(tmp_path):
    port = free_port()

    def route(name):
        fields = {"rule": f"Path(`/{name}`)", "service": "ping@internal"}
        with pykvd.Client([each.endpoint for each in cluster.running], timeout=60) as client:
            for field, value in fields.items():
                client.put(f"traefik/http/routers/{name}/{field}", value)

    def wait_for(name, status):
        wait_until(lambda: fetch(port, "GET", f"/{name}")[0] == status, f"{status} for {name}", 120)

    with clustered() as cluster:
        cluster.start()
        route("first")
        flags = (
            *("--global.checknewversion=false", "--global.sendanonymoususage=false"),
            *(f"--entrypoints.web.address=127.0.0.1:{port}", "--ping.manualrouting=true"),
            "--providers.providersthrottleduration=100ms",
            f"--providers.etcd.endpoints={','.join(each.endpoint for each in cluster)}",
        )
        with program(tmp_path, "traefik", *flags):
            wait_for("first", 200)
            route("second")
            wait_for("second", 200)
            kill_leader(cluster)
            route("third")
            wait_for("third", 200)
            with pykvd.Client(cluster.leader().endpoint, timeout=60) as client:
                client.delete("traefik/http/routers/first/", prefix=True)
            wait_for("first", 404)


@needs("weed", "seaweedfs")
@pytest.mark.long
def test_the_seaweedfs_filer_stores_and_lists_files_across_a_leader_kill(tmp_path):
    parts = ("master", "volume", "filer")
    ports = {f"{part}.port{kind}": free_port() for part in parts for kind in ("", ".grpc")}
    filer = ports["filer.port"]

    def upload(name):
        def stored():
            return fetch(filer, "PUT", f"/folder/{name}", name.encode())[0] == 201

        wait_until(stored, f"the upload of {name}", 120, pause=0.3)

    with clustered() as cluster:
        cluster.start()
        servers = ",".join(each.endpoint for each in cluster)
        (tmp_path / "filer.toml").write_text(f'[etcd]\nenabled = true\nservers = "{servers}"\n')
        flags = (
            *("server", "-filer", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={tmp_path}"),
            *("-master.telemetry=false", "-master.volumeSizeLimitMB=64"),
            *(f"-{name}={port}" for name, port in ports.items()),
        )
        try:
            with program(tmp_path, "weed", *flags):
                upload("before")
                upload("removed")
                kill_leader(cluster)
                upload("after")
                assert fetch(filer, "DELETE", "/folder/removed")[0] == 204
                assert fetch(filer, "GET", "/folder/before") == (200, b"before")
                listed = json.loads(fetch(filer, "GET", "/folder/")[1])["Entries"]
                assert [each["FullPath"] for each in listed] == ["/folder/after", "/folder/before"]
        finally:
            for port in ports.values():
                for left in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                    left.unlink()
        with pykvd.Client(cluster.leader().endpoint, timeout=60) as client:
            assert any(each.key.endswith(b"\0after") for each in client.range("", prefix=True))
