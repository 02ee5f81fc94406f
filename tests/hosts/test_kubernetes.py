"""deploy/kubernetes under a real kubelet, with the manual's commands: `make hosts`."""

import json
import os
import re
import shlex
import shutil
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.certificates import CertificateAuthority
from tests.harness.wait import wait_until
from tests.hosts.containers import PATIENCE, Site
from tests.hosts.kubernetes import IMAGE, NODE, new_kubernetes
from tests.integration.docs.samples import ROOT

MANUAL = (ROOT / "docs/deploying.md").read_text().partition("## Kubernetes")[2]
APPLY, LIST, *CONTINUE = re.findall(r"(?m)^    (kubectl .*)", MANUAL)
PODS = "-l app.kubernetes.io/name=pykvd"

pytestmark = pytest.mark.timeout(3600)


def steps(task: str) -> list[str]:
    """The commands in a row of the manual's table."""
    return re.findall("`(kubectl .*?)`", re.search(rf"(?m)^\| {task} \|.*", MANUAL)[0])


class Namespace:
    """The operator's view of one namespace, with a copy of the manifests."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.name = f"test-{uuid.uuid4().hex[:8]}"
        self.acknowledged: set[str] = set()

    def run(self, script: str, status: int | None = 0) -> str:
        return self.site.run(script, NODE, status)

    def wait_for(self, script: str, expected: str) -> None:
        self.site.wait_for(script, expected, NODE)

    def edit(self, name: str, old: str, new: str) -> None:
        file = self.site.path(NODE) / "deploy/kubernetes" / name
        assert file.read_text().count(old) == 1, old
        file.write_text(file.read_text().replace(old, new))

    def settle(self, count: int) -> None:
        """Wait for `count` ready pods that are the voters; each has all acknowledged writes."""
        names = [f"pykvd-{number}" for number in range(count)]

        def settled() -> bool:
            status = json.loads(self.run("kubectl get statefulset pykvd -o jsonpath={.status}"))
            counts = {status.get(f"{kind}Replicas") for kind in ("ready", "updated")}
            return counts == {status["replicas"]} == {count}

        self.run(f"kubectl rollout status statefulset pykvd --timeout {2 * PATIENCE}s")
        wait_until(settled, f"{count} ready pods", PATIENCE, 2)
        members = re.findall(r"started \| +(\S+) \|.* (true|false) \|", self.run(LIST))
        assert sorted(members) == [(name, "false") for name in names]
        for name in names:
            keys = f"kubectl exec {name} -- pykvctl get /shop/ --prefix --keys-only >keys"
            self.run(f"{keys}; ! kubectl logs {name} | grep -A 20 Traceback")
            assert not self.acknowledged - {*(self.site.path(NODE) / "keys").read_text().split()}

    def _writes(self, outcome: str) -> list[list[str]]:
        self.run("kubectl logs writer >writes", None)
        lines = map(str.split, (self.site.path(NODE) / "writes").read_text().splitlines())
        return [words[1:] for words in lines if words[:1] == [outcome]]

    @contextmanager
    def writing(self, members: int, url: str = "http://pykvd:2379", *ca: str) -> Iterator[None]:
        """A pod writes during the block, and no write fails; it ends with that many members."""
        words = shlex.join([f"/shop/{uuid.uuid4()}/", url, *ca])
        command = f'python -c "$(cat writer.py)" {words}'
        self.run(f"kubectl run writer --image {IMAGE} --restart Never --command -- {command}")
        wait_until(lambda: self._writes("ok"), "the first write", PATIENCE, 2)
        yield
        self.settle(members)
        before = len(self._writes("ok"))
        wait_until(lambda: len(self._writes("ok")) > before, "a write", PATIENCE, 2)
        done, failed = self._writes("ok"), self._writes("failed")
        self.run("kubectl delete pod writer --now")
        print(f"{len(done)} writes, the slowest in {max(float(each[1]) for each in done)} s")
        self.acknowledged |= {key for key, _ in done}
        self.settle(members)
        assert not failed


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    if "PYKVD_TEST_GROUPS" not in os.environ:
        pytest.skip("needs the namespaces of `make hosts`")
    for file, maker in (("image.tar", "run.sh image"), ("kubernetes/bin/kubelet", "micromamba")):
        if not Path(os.environ["PYKVD_TEST_HOSTS"], file).exists():
            pytest.skip(f"needs {maker} for .hosts/{file}")
    with new_kubernetes(tmp_path_factory.mktemp("kubernetes")) as site:
        shutil.copy(Path(__file__).with_name("writer.py"), site.path(NODE))
        yield site


@pytest.fixture
def space(site: Site) -> Iterator[Namespace]:
    space = Namespace(site)
    shutil.copytree(ROOT / "deploy", site.path(NODE) / "deploy", dirs_exist_ok=True)
    name, tag = IMAGE.split(":")
    space.edit("kustomization.yaml", "newName: pykvd", f"newName: {name}")
    space.edit("kustomization.yaml", "newTag: latest", f'newTag: "{tag}"')
    space.run(f"kubectl create namespace {space.name}")
    space.run(f"kubectl config set-context --current --namespace {space.name}")
    yield space
    space.run(f"kubectl get pods,pvc,events; kubectl logs {PODS} --prefix --tail 30", None)
    space.run("kubectl delete statefulsets,pods --all --now")


def test_pods_run_unprivileged_and_the_cluster_survives_restarts_and_volume_replacement(
    space: Namespace,
) -> None:
    space.run(APPLY)
    space.settle(3)
    process = space.run("kubectl exec pykvd-0 -- cat /proc/1/status /proc/1/mounts")
    for line in ("Uid:\t2379", "CapBnd:\t0{16}", "NoNewPrivs:\t1", "Seccomp:\t2", r"\S+ / \S+ ro,"):
        assert re.search(f"(?m)^{line}", process), line

    with space.writing(3):
        space.run(*steps("update or restart"))
    (replace,) = steps("replace a disk")
    for pod in ("pykvd-1", "pykvd-0"):
        volume = f"kubectl get pvc data-{pod} -o jsonpath={{.spec.volumeName}}"
        old = space.run(volume)
        with space.writing(3):
            space.run(replace.replace("pykvd-1", pod))
        assert space.run(volume) != old
    restarts = f"kubectl get pods {PODS} -o jsonpath={{..restartCount}}"
    assert space.run(restarts) == "0 0 0"


def test_members_can_be_added_removed_and_added_again(space: Namespace) -> None:
    (grow,), (leave, shrink) = steps("add members"), steps("take members out")
    space.run(APPLY)
    space.settle(3)
    with space.writing(5):
        space.run(grow)
    with space.writing(3):
        # The harder case: the one that leaves is the leader.
        target = f"$({LIST} | awk '$6 == \"pykvd-4\" {{print $2}}')"
        everyone = ",".join(f"pykvd-{number}.pykvd-peers:2379" for number in range(5))
        space.run(f"kubectl exec pykvd-0 -- pykvctl --endpoints {everyone} move-leader {target}")
        space.run(f"{leave}; {leave.replace('pykvd-4', 'pykvd-3')}; {shrink}")
    with space.writing(5):
        space.run(f"kubectl delete pvc data-pykvd-4; {grow}")
        space.wait_for("kubectl logs pykvd-3", "stays out")
        space.run(*steps("add them again"))


def test_a_cluster_scales_from_one_member_to_three_and_back(space: Namespace) -> None:
    one, three = "- --bootstrap-expect=1", "- --bootstrap-expect=3"
    space.edit("statefulset.yaml", "replicas: 3", "replicas: 1")
    space.edit("statefulset.yaml", three, one)
    space.run(APPLY)
    space.settle(1)
    with space.writing(3):
        space.edit("statefulset.yaml", "replicas: 1", "replicas: 3")
        space.run(APPLY)
    with space.writing(3):
        space.edit("statefulset.yaml", one, three)
        space.run(APPLY)
    leave, shrink = steps("take members out")
    with space.writing(1):
        for pod in ("pykvd-2", "pykvd-1"):
            space.run(leave.replace("pykvd-4", pod))
        space.run(shrink.replace("3", "1"))


def test_a_tls_cluster_is_recovered_from_its_only_surviving_member(space: Namespace) -> None:
    authority = CertificateAuthority(space.site.path(NODE))
    names = re.findall("`(.*?)`", re.search(r"(?s)The certificate must .*?\.\s", MANUAL)[0])
    authority.issue("tls", hosts=[name.replace("NAMESPACE", space.name) for name in names])
    files = "--from-file tls.crt --from-file tls.key --from-file ca.crt=ca.pem"
    space.run(f"kubectl create secret generic pykvd-tls {files}")
    space.edit("kustomization.yaml", "# components:\n#   - tls", "components:\n  - tls")
    space.run(APPLY)
    space.settle(3)
    with space.writing(3, "https://pykvd:2379", authority.file.read_text()):
        space.run(*steps("update or restart"))

    space.run("kubectl delete pvc/data-pykvd-{1,2} pod/pykvd-{1,2}")
    space.wait_for("kubectl logs pykvd-0 | grep majority", "has lost its data")
    space.run("\n".join(CONTINUE))
    space.settle(3)
    space.run("kubectl exec pykvd-2 -- pykvctl put greeting hello")
