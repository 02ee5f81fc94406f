"""docs/single-server.md, and what "How do I" advises operators, as it is written."""

import re
from collections.abc import Iterator
from functools import partial

import pytest

from tests.harness.releases import LAST, released
from tests.integration.cluster.namespaces import available
from tests.integration.deploy.machines import lan
from tests.integration.docs import one_host
from tests.integration.docs.hosts import Hosts, hosts_on
from tests.integration.docs.offline_pip import offline_environment
from tests.integration.docs.production import NAMES, START, wait_for
from tests.integration.docs.samples import ROOT, sample

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    if not available():
        pytest.skip("network namespaces need root and iproute2")
    with lan() as network, hosts_on(network) as hosts:
        yield hosts


def install(hosts: Hosts, name: str, script: str = one_host.INSTALL) -> one_host.Shell:
    """These hosts have /opt/pykvd, no package index and a read-only /usr; see tests/hosts."""
    hosts.add(name)
    script = re.sub(".*(-m venv|pip install).*\n", "", script)
    run = partial(hosts.run, on=name)
    run(f"ln -s {ROOT}/deploy .\n{script.replace('/usr/local/bin', '/opt/stand-ins')}")
    return run


def test_the_single_server_guide_works_from_install_to_restore(hosts: Hosts) -> None:
    first = install(hosts, NAMES[0])
    one_host.back_up_and_restore(first)
    one_host.uninstall(first)
    one_host.restore_on_a_new_machine(install(hosts, NAMES[1]))


def test_the_documented_restore_works_after_a_server_has_started_without_its_data(
    hosts: Hosts,
) -> None:
    one_host.restore_after_an_empty_start(install(hosts, NAMES[0]))


def test_the_documented_steps_restore_a_snapshot_and_change_the_port(hosts: Hosts) -> None:
    run = install(hosts, NAMES[0])
    one_host.restore_a_snapshot(run)
    one_host.change_the_port(run)


def test_the_documented_steps_add_users_to_a_single_server(hosts: Hosts) -> None:
    one_host.add_users(install(hosts, NAMES[0]))


def test_the_documented_steps_open_a_single_server_to_remote_tls_clients(hosts: Hosts) -> None:
    one_host.serve_remote_clients(install(hosts, NAMES[0]), hosts.run)


@pytest.mark.parametrize("old", [LAST])
def test_a_single_server_is_upgraded_and_rolled_back(hosts: Hosts, old: str) -> None:
    hosts.add(NAMES[0])
    run = partial(hosts.run, on=NAMES[0])
    released(old, hosts.path(NAMES[0]) / "old", paths=["."])
    run(f"ln -s {ROOT} pykvd; sudo rm -r /opt/pykvd")
    offline_environment(hosts.path(NAMES[0], "opt/pykvd"))
    script = re.sub(".*-m venv.*\n", "", one_host.INSTALL)
    run(f"cd old\n{script.replace('/usr/local/bin', '/opt/stand-ins')}cd")
    one_host.upgrade_and_roll_back(run, old)


def test_the_documented_root_password_reset_works_on_a_single_server(hosts: Hosts) -> None:
    one_host.reset_the_password(install(hosts, NAMES[0]))


def test_the_documented_root_password_reset_works_with_default_urls(hosts: Hosts) -> None:
    start = "sudo systemctl enable"
    script = one_host.INSTALL.replace(start, f"sudo sed -i /_URLS/d /etc/pykvd/pykvd.conf\n{start}")
    one_host.reset_the_password(install(hosts, NAMES[0], script))


def test_a_cluster_accepts_writes_during_the_documented_root_password_reset(hosts: Hosts) -> None:
    files = one_host.INSTALL.partition("sudo systemctl")[0]
    for name in NAMES:
        run = install(hosts, name, files)
        edits = f"s/^#(ETCD_(JOIN|BOOT|LISTEN|INITIAL))/\\1/; s,(NAME=|//)n1,\\1{name[:2]},"
        run(f"sudo sed -i -E '{edits}' /etc/pykvd/pykvd.conf")
        run("sudo systemctl start --no-block pykvd")

    def write_through_another() -> None:
        password = (hosts.path(NAMES[0]) / "shop.password").read_text().strip()
        hosts.run(f"pykvctl --user shop:{password} put /shop/meanwhile written", NAMES[1])

    one_host.reset_the_password(partial(hosts.run, on=NAMES[0]), write_through_another)
    for name in NAMES:
        read = f"pykvctl --user root:{one_host.NEW_PASSWORD} get /shop/meanwhile"
        assert "written" in hosts.run(read, name)


def test_the_documented_root_password_reset_works_on_a_store_created_by_pykvd_open(
    hosts: Hosts,
) -> None:
    hosts.add(NAMES[0])

    def run(script: str) -> str:
        as_application = script.replace("sudo ", "").replace("/etc/pykvd", "/home/ada")
        return hosts.run(f"PATH=/opt/pykvd/bin:$PATH\n{as_application}", NAMES[0])

    opened = "import pykvd; db = pykvd.open('app.pykvd')"
    run(f"python -c \"{opened}; db.put('k', 'kept')\"; pykvctl --endpoints app.pykvd auth init")
    run(f'python -c "{opened}; db.close(); db.wait_stopped()"')
    steps = re.sub(".*chown.*\n", "", one_host.PREPARE)
    run(re.sub("_CLIENT_URLS=.*", "_CLIENT_URLS=https://127.0.0.1:2389", steps))
    page = (ROOT / "docs/reference/recovery-details.md").read_text()
    start = re.search("`(pykvd --data-dir app.*?)`", page)[1]
    run(
        f"(set -a; . ./pykvd.conf; exec {start}) &\ntrap 'kill $!; wait' EXIT\n"
        f"export ETCDCTL_COMMAND_TIMEOUT=60s\n{one_host.TYPE_PASSWORD}"
    )
    assert "kept" in run(f"pykvctl --endpoints app.pykvd --user root:{one_host.NEW_PASSWORD} get k")


@pytest.mark.long
def test_the_operator_commands_for_an_init_cluster_work_as_documented(hosts: Hosts) -> None:
    for name in NAMES:
        hosts.add(name)
    hosts.run(START)
    second_port = "ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379,https://0.0.0.0:3000"
    hosts.run(f"echo {second_port} >>pykvd-cluster/hosts/{NAMES[2]}/pykvd.conf")
    hosts.run(sample("sizing.md", "LEADER_PRIORITY"))
    assert "LEADER_PRIORITY=0" in hosts.run(one_host.ENVIRONMENT, NAMES[2])
    hosts.run(f"ETCDCTL_ENDPOINTS=https://{NAMES[2]}:3000 pykvctl put greeting hello")

    hosts.run("printf 'first\\nfirst\\n' | pykvctl user passwd root")
    hosts.run("pykvctl --user root:first user list")
    hosts.run(one_host.PREPARE + one_host.RESET, NAMES[0])
    hosts.run(f"pykvctl --user root:{one_host.NEW_PASSWORD} user list")
    assert "restarting" not in hosts.run("pykvctl hosts apply")

    one_host.uninstall(partial(hosts.run, on=NAMES[0]))
    status = f"ETCDCTL_ENDPOINTS=https://{NAMES[1]}:2379 pykvctl endpoint status -w json"
    wait_for(hosts, f"{status} | jq -e '.[0].Status | .leader == .header.member_id'")
    assert "hello" in hosts.run("pykvctl put greeting again --prev-kv")
