"""The manual's procedures as they are written, under real systemd, sshd and sudo: `make hosts`."""

import os
import re
import shutil
from collections.abc import Iterator
from functools import partial

import pytest

from tests.harness.releases import LAST, released
from tests.hosts.application import writing
from tests.hosts.containers import FSTAB, N1, N2, N3, N4, Site, new_site
from tests.integration.docs import one_host
from tests.integration.docs.samples import ROOT, sample

THREE = (N1, N2, N3)
START, APPLICATION = sample("production.md", "auth init"), sample("production.md", "auth app")
APPLY, INSTALL = "pykvctl hosts apply", sample("upgrading.md", "hosts install")
RENEW, RESTORE = sample("certificates.md", "--renew"), sample("recovery.md", "--latest")
GREETING = ". pykvd-cluster/users/shop/env; pykvctl get /shop/greeting"
METRICS, LOG = "curl -s http://127.0.0.1:2381/metrics", "sudo journalctl -u pykvd -o cat -b"
SHARED = "pykvd-cluster/shared.conf"
#: The connection breaks before the last step of a rollout.
CUT_SSH = """mkdir cut; PATH=~/cut:$PATH
printf '#!/bin/sh\ncase "$*" in *end_trial) exit 255; esac; exec /usr/bin/ssh "$@"' >cut/ssh
chmod +x cut/ssh"""

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture
def site() -> Iterator[Site]:
    if "PYKVD_TEST_GROUPS" not in os.environ:
        pytest.skip("needs the namespaces of `make hosts`")
    with new_site() as site:
        site.add("laptop", *THREE)
        others = shutil.ignore_patterns(".*", "__pycache__", "build", "dist", "tests", "*.egg-info")
        shutil.copytree(ROOT, site.path("laptop") / "pykvd", ignore=others)
        site.run("sudo chown -R op pykvd; python3 -m venv venv; venv/bin/pip install -q ./pykvd")
        yield site


def check_out(site: Site, version: str, name: str) -> None:
    """An earlier release with today's pins, because the hosts have only those wheels."""
    released(version, site.path("laptop") / name, paths=["."])
    shutil.copy(ROOT / "constraints.txt", site.path("laptop") / name)


def leader(site: Site) -> str:
    return re.search(r"//(\S+):2379.* true, false", site.run("pykvctl endpoint status"))[1]


def restarted(output: str) -> list[str]:
    return re.findall(r"(\S+): (?:re)?starting", output)


def metric(site: Site, name: str, hosts=THREE) -> str:
    """The line that all members have."""
    (line,) = {site.run(f"{METRICS} | grep '^{name}[ {{]'", host) for host in hosts}
    return line


def wait_archived(site: Site) -> None:
    revision = re.search(r'"revision":(\d+)', site.run("pykvctl put mark x -w json"))[1]
    site.wait_for("sudo venv/bin/pykvctl backup list /mnt/backups/pykvd", f"{revision}\t")


def test_a_single_server_can_be_installed_backed_up_restored_and_uninstalled(site: Site) -> None:
    first, second = partial(site.run, on=N1), partial(site.run, on=N2)
    for host in (N1, N2):
        site.run(f"scp -qr pykvd {host}:")
        site.run(f"cd pykvd\n{one_host.INSTALL}", host)
    one_host.back_up_and_restore(first)
    one_host.reset_the_password(first)
    one_host.uninstall(first)
    assert not first("ls /usr/local/bin")

    one_host.restore_a_snapshot(second)
    one_host.change_the_port(second)


def test_a_single_server_is_restored_after_losing_its_data_directory(site: Site) -> None:
    site.run(f"scp -qr pykvd {N1}:")
    site.run(f"cd pykvd\n{one_host.INSTALL}", N1)
    one_host.restore_after_an_empty_start(partial(site.run, on=N1))


def test_a_single_server_is_upgraded_and_gets_remote_clients(site: Site) -> None:
    check_out(site, LAST, "old")
    site.run(f"scp -qr old pykvd {N1}:; scp -qr pykvd {N2}:")
    site.run(f"cd old\n{one_host.INSTALL}", N1)
    one_host.upgrade_and_roll_back(partial(site.run, on=N1), LAST)
    one_host.serve_remote_clients(partial(site.run, on=N1), site.run)

    site.run(f"cd pykvd\n{one_host.INSTALL}", N2)
    one_host.add_users(partial(site.run, on=N2))


def test_the_manuals_steps_change_settings_hosts_and_certificates_of_a_running_cluster(
    site: Site,
) -> None:
    site.run(START + APPLICATION)
    assert not restarted(site.run(INSTALL + APPLY))
    with writing(site):
        last = leader(site)
        assert restarted(site.run(sample("operating.md", "shared.conf")))[2:] == [last]
        quota = metric(site, "etcd_server_quota_backend_bytes")
        assert float(quota.split()[1]) == 4e9

        for line, text, count in (
            ("ETCD_ELECTION_TIMEOUT=soon", "invalid value", 0),
            ("ETCD_CLIENT_CRL_FILE=/etc/pykvd/crl", "there is no /etc/pykvd/crl", 0),
            ("ETCD_LOG_OUTPUTS=/missing/log", "open /missing/log", 1),
        ):
            refusal = site.run(f"echo {line} >>{SHARED}; {APPLY}", status=1)
            assert (text in refusal, len(restarted(refusal))) == (True, count)
            site.run(f"sed -i '$d' {SHARED}")
        assert not restarted(site.run(APPLY))

        site.run("echo ETCD_BACKUP_KEEP=2d | sudo tee -a /etc/pykvd/pykvd.conf", N2)
        assert "Kept /etc/pykvd/pykvd.conf" in site.run("sh pykvd-cluster/deploy.sh")
        assert f"{N2}: ETCD_BACKUP_KEEP\n" in site.run(APPLY, status=1)
        site.interrupt(f"echo ETCD_BACKUP_KEEP=2d >>{SHARED}; {APPLY}", f"{N2}: restarting")
        site.run(APPLY)

        site.power_off(N3)
        assert site.run(RENEW, status=1).count("has new certificates") == 2
        refusal = site.run(f"echo ETCD_BACKUP_KEEP=3d >>{SHARED}; {APPLY}", status=1)
        assert ("quorum would be lost" in refusal, restarted(refusal)) == (True, [])
        assert site.run(f"sh pykvd-cluster/deploy.sh {N3} {N1}", status=1).count("Installed") == 1
        site.add(N3, N4)
        site.run(sample("operating.md", "hosts install"))
        assert metric(site, "etcd_server_quota_backend_bytes") == quota

        add, remove = sample("certificates.md", "--add"), sample("operating.md", "hosts remove")
        assert restarted(site.run(add)) == [N4]
        site.interrupt(remove, "no longer a member")
        site.run(remove * 2)
        assert site.run("systemctl is-enabled pykvd", N4, status=1) == "disabled\n"
        site.run(add)
        site.power_off(N4)
        assert f"skipped {N4}" in site.run(remove, status=1)
        site.boot(N4)
        site.wait_for(f"{LOG} -n 9", "stays out", N4)
        site.run(remove)
        assert N4 not in site.run("pykvctl member list; cat pykvd-cluster/*/env")

    for host in THREE:
        site.run(
            "echo op:sesame | sudo chpasswd; sudo sed -i s/NOPASSWD:// /etc/sudoers.d/op", host
        )
    assert "incorrect password" in site.run(f"echo wrong | {APPLY} {N1}", status=1)
    for step, count in (("--rotate-ca", 0), ("--renew", 0), ("--drop-old-ca", 3)):
        with writing(site):
            output = site.run(f"echo sesame | ({sample('certificates.md', step)})")
        assert (len(restarted(output)), output.count("Password for sudo")) == (count, 1)
    for host in THREE:
        site.path(host, "etc/sudoers.d/op").write_text("op ALL=(ALL) NOPASSWD: ALL\n")


def test_the_manuals_steps_back_up_and_restore_a_three_host_cluster(site: Site) -> None:
    for number, host in enumerate(THREE):
        site.run(f"sudo groupadd -g 700 kv; sudo useradd -rU -u {800 + number} -G kv pykvd", host)
    site.run("sudo install -d -g 700 -m 2770 /mnt/backups/pykvd")
    site.run(START + APPLICATION)
    wait_archived(site)
    site.run("sudo systemctl restart pykvd", leader(site))
    wait_archived(site)  # by another user ID
    doctor, others = sample("production.md", "doctor").split("\n", 1)
    site.wait_for(doctor, "3 of 3 members are up")
    site.run(others + sample("production.md", "backup verify") + sample("certificates.md", "alice"))

    with writing(site):
        site.power_off(*THREE)
        for host in THREE:
            site.path(host, "etc/fstab").write_text("/dev/null /mnt/backups nothing nofail 0 0\n")
            site.path(host, "mnt/backups").chmod(0o777)
        site.boot(*THREE)
        site.wait_for(GREETING, "hello")
        site.wait_for(doctor, "/mnt/backups is not mounted")
        assert "until /mnt/backups is mounted" in site.run(APPLY)
        for host in THREE:
            assert not site.run("ls -A /mnt/backups", host)
            site.path(host, "etc/fstab").write_text(FSTAB)
            site.run("sudo systemctl daemon-reload; sudo systemctl start mnt-backups.mount", host)
    wait_archived(site)

    site.run("pykvctl snapshot save backup.db")
    assert "nothing was restored" in site.run(f"echo no | {RESTORE}", status=1)
    site.run(f"pykvctl hosts restore --yes --snapshot {SHARED}", status=1)
    assert site.run("sudo ls /var/lib/pykvd/default.etcd", N1) == "member\n"
    moment = site.run("TZ=XXX-9 date +%FT%T.%6N").strip()
    with writing(site):
        site.interrupt(f"echo yes | {RESTORE}", f"{N2}: the old data")
        assert "unfinished" in site.run(APPLY, status=1)
        site.interrupt(RESTORE, f"{N3}: starting")
        assert N1 not in restarted(site.run(RESTORE))
    site.run("pykvctl put /shop/greeting oops")
    assert "hello" in site.run(f"TZ=XXX-9 pykvctl hosts restore --yes --at {moment}; {GREETING}")

    site.run("pykvctl put /shop/greeting oops")
    site.power_off(N1)
    from_file = f"echo yes | {sample('recovery.md', '--snapshot')}"
    assert f"skipped {N1}" in site.run(from_file, status=1)
    site.boot(N1)
    assert restarted(site.run(APPLY)) == [N1]
    assert "hello" in site.run(f"ETCDCTL_ENDPOINTS=https://{N1}:2379 pykvctl get /shop/greeting")


def test_the_manuals_recovery_steps_undo_operator_mistakes(site: Site) -> None:
    recover, logins = (
        sample("recovery.md", "hosts recover"),
        "sudo journalctl -u ssh | grep -c Accepted",
    )
    site.run(START.replace(APPLY, f"echo ETCD_WAL_DIR=/var/lib/pykvd/log >>{SHARED}; {APPLY}"))
    site.run(f"{APPLICATION}cp -a pykvd-cluster stale")
    site.run("pykvctl snapshot save wrong.db")
    with writing(site):
        before = int(site.run(logins, N1))
        site.run(f"echo 'export ETCD_BACKUP_KEEP=2d # enough' >>{SHARED}; {APPLY}")
        assert int(site.run(logins, N1)) == before + 1
        assert "pykvctl-" not in site.run("ls /tmp; cat /proc/net/unix")
        for command in (f"{APPLY} --dir stale", "sh stale/deploy.sh"):
            assert "has missed" in site.run(command, status=1)
        assert not restarted(
            site.run(f"rm -r pykvd-cluster; mv stale pykvd-cluster; {recover}{APPLY}")
        )

        for line, text in (
            ("QUOTA_BACKEND_BYTES=8192", "stop all"),
            ("LOG_OUTPUTS=/a/b", "rolled back"),
        ):
            assert text in site.run(f"echo ETCD_{line} >>{SHARED}; {APPLY}", status=1)
            site.run(f"sed -i '$d' {SHARED}; pykvctl endpoint health")
        assert not restarted(site.run(APPLY))

    site.run("pykvctl put /shop/greeting newest")
    for moment in (f"{N2}: the old data", f"{N3}: starting"):
        site.interrupt("pykvctl hosts restore --yes --snapshot wrong.db", moment)
        assert "--abort" in site.run(APPLY, status=1)
        assert "newest" in site.run(f"echo yes | {sample('recovery.md', '--abort')}{GREETING}")

    site.run("mv pykvd-cluster lost; sed -i s/pykvd-cluster/lost/ lost/users/shop/env")
    assert "hosts recover" in site.run(START, status=1)
    site.run("rm -r pykvd-cluster")
    finish = sample("reference/recovery-details.md", "--user-cert shop\n")
    assert not restarted(site.run(recover + finish))
    assert "newest" in site.run(GREETING.replace("pykvd-cluster", "lost"))
    with writing(site):
        site.run(RENEW + sample("certificates.md", "--drop-old-ca"))
    site.run("cmp {lost,pykvd-cluster}/admin/backup.key")

    new_key = f"echo {'ab' * 32} >pykvd-cluster/admin/backup.key; {APPLY}"
    assert "lacks the key" in site.run(new_key, status=1)
    assert "a backup key is dropped" in site.run(f"{new_key} --overwrite")
    site.wait_for("pykvctl doctor", "cannot read older backups")


def test_a_failed_settings_change_or_upgrade_rolls_a_0_5_0_host_back(site: Site) -> None:
    check_out(site, "0.5.0", "old")
    site.run(f"export PYTHONPATH=old; pykvctl init {N1}; pykvctl hosts install old; {APPLY}")
    site.run(f"test ! -e pykvd-cluster/admin/history; pykvctl hosts recover {N1} --dir rebuilt")
    site.run(f"cmp {SHARED} rebuilt/shared.conf")
    site.run(f"{CUT_SSH}; echo ETCD_QUOTA_BACKEND_BYTES=1MB >>{SHARED}; {APPLY}", status=1)
    large = "printf %01200000d 0 | pykvctl put large"
    assert "space exceeded" in site.run(large, status=1)
    assert re.search("NOSPACE is new.*\n.* was rolled back", site.run(APPLY, status=1))
    site.run(f"sed -i '$d' {SHARED}; {large}")

    fault = "import os; 'NOTIFY_SOCKET' in os.environ and os._exit(1)"
    assert "rolled back" in site.run(
        f'echo "{fault}" >>pykvd/pykvd/__init__.py; {INSTALL}', status=1
    )
    assert "0.5.0" in metric(site, "pykvd_build_info", [N1])


def test_a_cluster_is_restored_from_backups_after_all_hosts_are_lost(site: Site) -> None:
    site.run(START.replace(APPLY, f"echo ETCD_WAL_DIR=/var/lib/pykvd/log >>{SHARED}; {APPLY}"))
    site.run(APPLICATION)
    wait_archived(site)
    site.add(*THREE)
    site.run(f"{INSTALL}echo yes | {RESTORE}")
    assert "hello" in site.run(GREETING)
    site.run("pykvctl snapshot save backup.db")

    for host in THREE:
        site.run("sudo systemctl stop pykvd; sudo rm -r /var/lib/pykvd /etc/pykvd", host)
    site.run(f"echo ETCD_BACKUP_KEEP=2d >>{SHARED}; sh pykvd-cluster/deploy.sh")
    site.run("sudo grep KEEP=2d /etc/pykvd/pykvd.conf", N3)
    site.wait_for(GREETING, "only root is served")
    site.wait_for(f"echo no | {RESTORE}", "with --timeline")  # the empty one is archived too
    assert "hello" in site.run(f"echo yes | {sample('recovery.md', '--snapshot')}{GREETING}")

    with writing(site):
        for host in (N2, N3):
            site.run("sudo systemctl stop pykvd; sudo rm -r /var/lib/pykvd", host)
        site.run(sample("recovery.md", "force-new-cluster"), N1)
        site.run(APPLY)


def test_commands_in_a_staging_or_copied_folder_leave_production_untouched(site: Site) -> None:
    site.run(f"pykvctl init {N1}\n{INSTALL}{APPLY}")
    site.run(f"pykvctl auth init; {APPLICATION}pykvctl snapshot save backup.db")
    staging = sample("recovery.md", "--dir staging").replace("staging.example.com", N2)
    site.run(f"echo yes | ({staging})")
    site.run(f"cp -a pykvd-cluster copy; pykvctl init --add {N3} --dir copy; rm -r copy/hosts/{N1}")
    site.run("pykvctl hosts install ./pykvd --dir copy")
    restore = "pykvctl hosts restore --yes --snapshot backup.db --dir copy"
    site.run(f"{CUT_SSH.replace('end_trial', 'restart*')}; {restore}", status=1)
    assert "Continuing" in site.run(restore)
    for folder in ("staging", "copy"):
        assert site.run(f". {folder}/users/shop/env; pykvctl del --prefix /shop/") == "1\n"
    assert "hello" in site.run(GREETING)

    site.run(f"PATH=~/cut:$PATH; {restore}", status=1)
    site.run("sudo systemctl start pykvd", N3)
    site.run(". copy/admin/env; pykvctl del --prefix /shop/")
    assert "nothing was restored" in site.run(restore, status=1)
    assert "hello" in site.run(f"{restore}; {GREETING.replace('pykvd-cluster', 'copy')}")
    assert "users of the cluster: shop." in site.run(f"rm -r pykvd-cluster/users; {RENEW}")


def test_a_cluster_of_the_last_release_is_upgraded_and_rolled_back(site: Site) -> None:
    for version in ("0.3.0", LAST):
        check_out(site, version, f"pykvd-{version}")
    site.run(f"sudo chown -R op .; {START.splitlines()[0]}")
    site.run(f"pykvctl hosts install ./pykvd-{LAST}; {APPLY}; pykvctl auth init; {APPLICATION}")

    with writing(site):
        site.run(sample("upgrading.md", "snapshot save"))
        site.interrupt(INSTALL, f"{N2}: restarting")
        site.run(INSTALL)
        assert LAST not in metric(site, "pykvd_build_info")
        assert float(metric(site, "pykvd_feature_level_held").split()[1]) == 1
        assert "knows only 2" in site.run("pykvctl hosts install pykvd-0.3.0", status=1)
        site.run(sample("upgrading.md", "pykvd-VERSION").replace("VERSION", LAST))
        assert LAST in metric(site, "pykvd_build_info")
        site.run(f"pykvctl hosts install ./pykvd {N3}")
        assert f"different releases: {LAST}" in site.run(f"{APPLY} --dry-run")
        site.run(INSTALL + sample("upgrading.md", "--raise-level"))
        assert float(metric(site, "pykvd_feature_level_held").split()[1]) == 0
    back = sample("upgrading.md", "hosts restore").replace("VERSION", LAST)
    site.run(back.replace("hosts restore", "hosts restore --yes"))
    assert LAST in metric(site, "pykvd_build_info")
    assert "hello" in site.run(GREETING)


def test_a_host_reinstalled_from_a_wheel_to_the_compiled_build_keeps_its_data(site: Site) -> None:
    site.run(f"pykvctl init {N1}; pip wheel -q --no-deps ./pykvd")
    site.run(f"pykvctl hosts install pykvd-*.whl; {APPLY}")
    site.run("pykvctl put greeting hello; pykvctl hosts install ./pykvd --compile")
    assert "compiled" in metric(site, "pykvd_build_info", [N1])
    assert "hello" in site.run("pykvctl get greeting")


def test_the_manuals_uninstall_steps_remove_pykvd_from_a_provisioned_host(site: Site) -> None:
    site.run(f"pykvctl init {N1}\n{INSTALL}{APPLY}")
    one_host.uninstall(partial(site.run, on=N1))
