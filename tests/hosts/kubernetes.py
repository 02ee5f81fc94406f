"""A Kubernetes whose one node is a host. Its control plane runs beside the test, on pykvd."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.hosts.containers import ADDRESSES, BRIDGE, N1, Site, new_site
from tests.integration.cluster.cluster import clustered
from tests.integration.kubernetes.apiserver import apiserver
from tests.integration.other_clients.programs import program

NODE = N1
IMAGE = "registry.example.com/pykvd:1"


@contextmanager
def new_kubernetes(home: Path) -> Iterator[Site]:
    """The operator has kubectl on NODE, and IMAGE is there already."""
    kept = os.environ["PYKVD_TEST_HOSTS"]
    with ExitStack() as stack:
        site = stack.enter_context(
            new_site(
                f"--bind-ro={kept}/kubernetes:/opt/kubernetes",
                f"--bind-ro={kept}/image.tar:/opt/image.tar",
                # runc gives each container a filter for devices, and a key ring.
                "--system-call-filter=bpf keyctl",
            )
        )
        store = stack.enter_context(clustered(["n1"]))
        store.start()
        servers = ",".join(each.url for each in store)
        api = stack.enter_context(apiserver(home, f"--etcd-servers={servers}", host=BRIDGE))
        flags = f"--kubeconfig={api.kubeconfig}", "--secure-port=0", "--leader-elect=false"
        for name in ("kube-controller-manager", "kube-scheduler"):
            stack.enter_context(program(home, name, *flags))

        site.add(NODE)
        (site.path(NODE) / ".kube").mkdir()
        shutil.copy(api.kubeconfig, site.path(NODE) / ".kube/config")
        shutil.copy(Path(__file__).with_name("node.sh"), site.path(NODE))
        site.run(f"sudo bash node.sh {ADDRESSES[NODE]} ~/.kube/config {IMAGE}", NODE)
        site.run("sudo chown -R op .kube", NODE)
        site.wait_for("kubectl get nodes; sudo journalctl -n 5", " Ready", NODE)
        yield site
