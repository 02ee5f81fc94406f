"""Controller manager and scheduler beside the API server, through a leader's death."""

import json

import pytest

from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.kubernetes.apiserver import apiserver, needs_apiserver
from tests.integration.other_clients.programs import kill_leader, needs, program

pytestmark = [
    needs_apiserver,
    needs("kube-controller-manager", "kubernetes-server"),
    needs("kube-scheduler", "kubernetes-server"),
]

CONTROLLERS = "deployment,replicaset,serviceaccount,garbagecollector"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"


def deployment(name):
    pod = {"containers": [{"name": "c", "image": "none"}], "tolerations": [{"operator": "Exists"}]}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"metadata": {"name": name}, "spec": spec}


def wait_placed(api, *names):
    """Wait until exactly these deployments have their two pods on the node."""

    def placed():
        answer = api.open("GET", "/api/v1/namespaces/default/pods")
        pods = json.load(answer).get("items", ())
        kept = [each for each in pods if "deletionTimestamp" not in each["metadata"]]
        found = [(each["metadata"]["labels"]["app"], each["spec"].get("nodeName")) for each in kept]
        return sorted(found, key=str) == [(name, "node") for name in sorted(names * 2)]

    wait_until(placed, f"the pods of {names}", 150, pause=0.5)


@pytest.mark.timeout(600)
def test_deployment_pods_are_scheduled_and_garbage_collected_across_a_leader_kill(tmp_path):
    with clustered() as cluster:
        cluster.start()
        servers = ",".join(each.url for each in cluster)
        with apiserver(tmp_path, f"--etcd-servers={servers}") as api:
            flags = f"--kubeconfig={api.kubeconfig}", "--secure-port=0"
            with (
                program(
                    tmp_path, "kube-controller-manager", *flags, f"--controllers={CONTROLLERS}"
                ),
                program(tmp_path, "kube-scheduler", *flags),
            ):
                node = {"metadata": {"name": "node"}, "status": {"capacity": {"pods": "10"}}}
                api.call("POST", "/api/v1/nodes", node, 201)
                api.call("POST", DEPLOYMENTS, deployment("before"), 201)
                wait_placed(api, "before")
                kill_leader(cluster)
                api.wait_ready()
                api.call("POST", DEPLOYMENTS, deployment("after"), 201)
                wait_placed(api, "before", "after")
                api.call("DELETE", f"{DEPLOYMENTS}/before")
                wait_placed(api, "after")
