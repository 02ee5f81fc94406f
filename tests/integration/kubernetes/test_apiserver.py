"""Kubernetes on pykvd, and across a move from etcd and back."""

import json
import signal
from contextlib import ExitStack
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, Server, freeze, newest_etcd, running, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.kubernetes.apiserver import ApiServer, apiserver, needs_apiserver
from tests.integration.migration.moving import Move, moving

pytestmark = needs_apiserver

MAPS = "/api/v1/namespaces/test/configmaps"


def watch_maps(api: ApiServer) -> HTTPResponse:
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "test"}}, 201)
    since = api.call("GET", MAPS)["metadata"]["resourceVersion"]
    return api.open("GET", f"{MAPS}?watch=1&resourceVersion={since}")


def create(api: ApiServer, name: str, expect: int = 201) -> Any:
    return api.call("POST", MAPS, {"metadata": {"name": name}}, expect)


def next_event(watch: HTTPResponse) -> tuple[str, Any]:
    event = json.loads(watch.readline())
    return event["type"], event["object"]


def test_objects_are_created_listed_watched_updated_and_deleted(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    own, client = ca.issue("store"), ca.issue("client")
    store = Server(PYKVD, tmp_path)
    url = f"https://{store.endpoint}"
    store.flags = (
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--client-cert-auth"),
        *(f"--cert-file={own.cert}", f"--key-file={own.key}", f"--trusted-ca-file={ca.file}"),
    )
    flags = {"servers": url, "cafile": ca.file, "certfile": client.cert, "keyfile": client.key}
    with ExitStack() as stack:
        stack.callback(store.kill)
        store.start()
        api = stack.enter_context(
            apiserver(tmp_path, *(f"--etcd-{n}={v}" for n, v in flags.items()))
        )
        watch = watch_maps(api)
        made = [create(api, f"m{number:02}") for number in range(12)]
        create(api, "m00", expect=409)
        assert [next_event(watch) for _ in made] == [("ADDED", each) for each in made]

        pages = [api.call("GET", f"{MAPS}?limit=5")]
        while more := pages[-1]["metadata"].get("continue"):
            pages.append(api.call("GET", f"{MAPS}?limit=5&continue={more}"))
        listed = [item["metadata"] for page in pages for item in page["items"]]
        assert (len(pages), listed) == (3, [each["metadata"] for each in made])

        updated = api.call("PUT", f"{MAPS}/m00", made[0] | {"data": {"v": "2"}})
        api.call("PUT", f"{MAPS}/m00", made[0] | {"data": {"v": "stale"}}, 409)
        assert next_event(watch) == ("MODIFIED", updated)
        api.call("DELETE", f"{MAPS}/m00")
        api.call("GET", f"{MAPS}/m00", expect=404)
        assert next_event(watch)[0] == "DELETED"

        # After a write elsewhere, the cache needs a progress notification for a consistent list.
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "elsewhere"}}, 201)

        def lists_from_the_cache() -> bool:
            assert len(api.call("GET", MAPS)["items"]) == 11
            reads = api.metrics("watch_cache_consistent_read_total", "configmaps")
            return any('fallback="false"' in line for line in reads)

        wait_until(lists_from_the_cache, "a list from the cache")


def switch(api: ApiServer, move: Move) -> None:
    """Pause the only writer, get the verdict, and start the copy at the source's address."""
    freeze(api.process.pid)
    move.catch_up()
    assert move.interrupt() == 130, move.printed
    assert "source and destination are identical" in move.printed
    assert "is being written to" not in move.printed
    move.source.kill()
    move.destination.kill()
    move.destination.client_port = move.source.client_port
    move.destination.start()
    api.process.send_signal(signal.SIGCONT)
    api.wait_ready()


@pytest.mark.long
@pytest.mark.etcd
@pytest.mark.timeout(600)
def test_kube_apiserver_needs_no_relist_across_a_migration_from_etcd_and_back(
    tmp_path: Path,
) -> None:
    etcd = newest_etcd()[1]
    with ExitStack() as stack:
        there = stack.enter_context(moving(etcd, PYKVD))
        api = stack.enter_context(apiserver(tmp_path, f"--etcd-servers={there.source.url}"))
        watch = watch_maps(api)
        relists = api.metrics("watch_cache_initializations_total", "configmaps")
        assert relists
        last = Server(etcd, tmp_path / "back")
        last.home.mkdir()
        stack.callback(last.kill)
        clients = there.old, stack.enter_context(Client(last.endpoint, timeout=60))
        back = Move(there.destination, last, *clients)
        stack.callback(back.close)
        for name, move in (("there", there), ("back", back)):
            move.begin()
            before = create(api, name)
            switch(api, move)
            after = api.call("PUT", f"{MAPS}/{name}", before | {"data": {"v": "moved"}})
            assert [next_event(watch), next_event(watch)] == [
                ("ADDED", before),
                ("MODIFIED", after),
            ]
            assert api.metrics("watch_cache_initializations_total", "configmaps") == relists


def test_a_cluster_at_its_quota_can_delete_pods_and_namespaces(tmp_path: Path) -> None:
    space = "/api/v1/namespaces/test"
    with (
        running(PYKVD) as store,
        Client(store.endpoint) as client,
        apiserver(
            tmp_path, f"--etcd-servers={store.url}", "--disable-admission-plugins=ServiceAccount"
        ) as api,
    ):
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "test"}}, 201)
        spec = {"nodeName": "node", "containers": [{"name": "c", "image": "none"}]}
        pods = [f"{space}/pods/p{number}" for number in range(5)]
        for number in range(len(pods)):
            pod = {"metadata": {"name": f"p{number}"}, "spec": spec}
            api.call("POST", f"{space}/pods", pod, 201)
        client.quotas.set("/registry/", max_bytes=1000)
        assert "database space exceeded" in create(api, "more", expect=500)["message"]

        # The steps of kubectl, the namespace controller and the kubelet.
        namespace = api.call("DELETE", space)
        for path in pods:
            assert api.call("DELETE", path)["metadata"]["deletionTimestamp"]
        namespace["status"]["conditions"] = [
            {"type": f"Namespace{number}", "status": "False", "message": "m" * 200}
            for number in range(5)
        ]
        namespace = api.call("PUT", f"{space}/status", namespace)
        for path in pods:
            api.call("DELETE", f"{path}?gracePeriodSeconds=0")
        api.call("PUT", f"{space}/finalize", namespace | {"spec": {"finalizers": []}})
        for path in (*pods, space):
            api.call("GET", path, expect=404)
