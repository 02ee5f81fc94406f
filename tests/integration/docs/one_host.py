"""The manual's procedures for one host, and what must hold after each.

They run on the stand-ins of `hosts.py`, and under real systemd in `tests/hosts`.
"""

import json
import re
from collections.abc import Callable
from functools import partial

import pykvd
from pykvd.common import levels
from tests.harness.releases import HIGHEST_LEVELS
from tests.harness.wait import wait_until
from tests.integration.docs.samples import ROOT, sample, samples

#: Runs a script that must succeed on the host, and returns its output.
Shell = Callable[[str], str]

INSTALL, COMPACT, BACK_UP, VERIFY, RESTORE, SET_ASIDE, SECURE, CONNECT, UPGRADE, FINISH = (
    each.text for each in samples(ROOT / "docs" / "single-server.md")
)
LIST = VERIFY.replace("verify", "list")
NO_RESTORE_AT_START = """
sudo sed -i /ExecStartPre/d /etc/systemd/system/pykvd.service.d/backups.conf
sudo systemctl daemon-reload
"""
CERTIFY, TRUST, RESET = (
    each.text
    for each in samples(ROOT / "docs/reference/recovery-details.md")
    if "rescue.key" in each.text
)
NEW_PASSWORD = "sesame"
PREPARE = f"{CERTIFY.rstrip()} <<<{NEW_PASSWORD}\n{TRUST}"
RESTART, SET_PASSWORD, DISTRUST = re.split(r"(?m)^(?=printf|sudo sed)", RESET)
TYPE_PASSWORD = f"password={NEW_PASSWORD}; {SET_PASSWORD}"
#: The variables that the running server has got.
ENVIRONMENT = "sudo cat /proc/$(sudo systemctl show --property MainPID --value pykvd)/environ"


def refusal(run: Shell, command: str) -> str:
    """What a command that must fail prints."""
    return run(f"if {command.strip()} 2>&1; then exit 1; fi")


def revision(run: Shell) -> int:
    return json.loads(run("pykvctl get greeting -w json"))["header"]["revision"]


def back_up_and_restore(run: Shell) -> None:
    assert "RETENTION=1h" in run(ENVIRONMENT)
    run(COMPACT)
    assert "RETENTION=24h" in run(ENVIRONMENT)
    run(BACK_UP)
    listing = LIST.strip()
    wait_until(lambda: "every revision" in run(f"{listing} || true"), "a backup", 120, pause=0.5)
    run(VERIFY)

    run("pykvctl put greeting later")
    before = revision(run)
    assert run(RESTORE).endswith("greeting\nlater\n")
    assert revision(run) > before
    assert "member.set-aside-1" in run("sudo ls /var/lib/pykvd/default.etcd")


def restore_on_a_new_machine(run: Shell) -> None:
    """Step 1 is done, and the archive is that of `back_up_and_restore`."""
    run(COMPACT + SET_ASIDE + BACK_UP)
    assert run("pykvctl get greeting") == "greeting\nlater\n"
    run(VERIFY)


def restore_after_an_empty_start(run: Shell) -> None:
    def timelines() -> list[str]:
        return re.findall(r"every revision \((\w+)\)", run(f"{LIST.strip()} || true"))

    run(BACK_UP)
    wait_until(timelines, "a backup", 120, pause=0.5)
    lose = "sudo systemctl stop pykvd; sudo rm -r /var/lib/pykvd/default.etcd"
    assert run(f"{lose}; sudo systemctl start pykvd; pykvctl get greeting") == "greeting\nhello\n"
    wait_until(lambda: len(set(timelines())) == 2, "a backup of that store", 120, pause=0.5)
    before = timelines()[-1]

    run(NO_RESTORE_AT_START)
    refusal(run, f"{lose}; sudo systemctl start pykvd")
    assert timelines()[-1] == before
    chosen = RESTORE.replace("--latest", f"--latest --timeline {before}")
    assert run(chosen).endswith("greeting\nhello\n")


def restore_a_snapshot(run: Shell) -> None:
    run("pykvctl put greeting saved; pykvctl snapshot save backup.db; pykvctl put greeting oops")
    before = revision(run)
    run(sample("recovery.md", "snapshot restore backup.db"))
    assert run("pykvctl get greeting") == "greeting\nsaved\n"
    assert revision(run) > before


def change_the_port(run: Shell) -> None:
    run(sample("installing.md", ":3000"))
    assert "http://127.0.0.1:3000" in run("pykvctl --endpoints :3000 member list")
    refusal(run, "curl --silent http://127.0.0.1:2379/health")


def add_users(run: Shell) -> None:
    reader = sample("security.md", "role add").replace("add alice", "add alice <<<$'pw\\npw'")
    run(sample("security.md", "auth init") + reader)
    run("pykvctl --user shop:$(cat shop.password) put /shop/order paid")
    assert run("pykvctl --user alice:pw get /shop/order") == "/shop/order\npaid\n"
    assert "permission denied" in refusal(run, "pykvctl --user alice:pw del /shop/order")


def serve_remote_clients(run: Shell, remote: Shell) -> None:
    copy = "ssh n1.example.com tar -c -C pykvd-cluster/users shop | tar -x"
    run(SECURE)
    assert remote(f"{copy}\n{CONNECT}") == "OK\n"
    assert "permission denied" in refusal(remote, CONNECT.replace("/shop/greeting", "greeting"))
    version = "curl --silent --fail --cacert shop/ca.crt https://n1.example.com:2379/version"
    remote(f"{version} --cert shop/tls.crt --key shop/tls.key")
    refusal(remote, version)
    refusal(remote, version.replace("https", "http"))

    before = run("sudo cat /etc/pykvd/tls.crt")
    run(f"pykvctl init --renew\n{re.search('sudo install.*', SECURE)[0]}")
    assert run("sudo cat /etc/pykvd/tls.crt") != before
    assert remote(f"{copy}\n{CONNECT}") == "OK\n"
    assert run(". pykvd-cluster/admin/env; pykvctl get /shop/greeting").endswith("\nhello\n")

    run(". pykvd-cluster/admin/env; pykvctl auth disable")
    assert "only root is served" in refusal(remote, CONNECT)


def upgrade_and_roll_back(run: Shell, old: str) -> None:
    """The service runs the release `old` from `~/old`; today's checkout is `~/pykvd`."""

    def wait_running(version: str, level: int) -> None:
        metrics = partial(run, "curl --silent http://127.0.0.1:2379/metrics | grep ^pykvd_")
        assert re.search(f'pykvd_build_info.*"{version}"', metrics())
        wait_until(lambda: f"pykvd_feature_level {level}" in metrics(), "the level", pause=0.5)

    wait_running(old, HIGHEST_LEVELS[old])
    run(f"cd pykvd\n{UPGRADE}cd")
    wait_running(pykvd.__version__, HIGHEST_LEVELS[old])
    assert run("pykvctl snapshot get before-upgrade.db greeting") == "greeting\nhello\n"
    run(f"{BACK_UP}pykvctl put greeting upgraded")

    run(NO_RESTORE_AT_START)
    run("\n".join(["cd old", *UPGRADE.splitlines()[-3:], "cd"]))
    wait_running(old, HIGHEST_LEVELS[old])
    assert run("pykvctl get greeting") == "greeting\nupgraded\n"

    run(f"cd pykvd\n{UPGRADE}{FINISH}cd")
    wait_running(pykvd.__version__, levels.HIGHEST)
    assert "HOLD_LEVEL" not in run(ENVIRONMENT)
    assert run("pykvctl get greeting") == "greeting\nupgraded\n"


def reset_the_password(run: Shell, meanwhile: Callable[[], object] = lambda: None) -> None:
    run("pykvctl auth init; pykvctl --user root:$(cat root.password) auth app shop /shop/")
    as_shop = "pykvctl --user shop:$(cat shop.password)"
    run(f"{as_shop} put /shop/order paid")
    lease = run(f"{as_shop} lease grant 600").split()[1]
    settings = run("sudo cat /etc/pykvd/pykvd.conf")

    run(PREPARE + RESTART)
    assert "permission denied" in refusal(run, TYPE_PASSWORD.replace("sudo ", "")).lower()
    health = "curl --silent --cacert /etc/pykvd/rescue.crt https://127.0.0.1:2389/version"
    run(f"sudo {health} --cert /etc/pykvd/rescue.crt --key /etc/pykvd/rescue.key")
    refusal(run, health)
    run(f"timeout 60 {as_shop} lease keep-alive --once {lease}")
    assert "2389" not in run(f"{as_shop} member list")
    assert "user name is empty" in refusal(run, "pykvctl get /shop/order")
    meanwhile()
    run(TYPE_PASSWORD + DISTRUST)

    assert run(f"pykvctl --user root:{NEW_PASSWORD} user list") == "root\nshop\n"
    assert run(f"{as_shop} get /shop/order") == "/shop/order\npaid\n"
    assert "authentication failed" in refusal(run, "pykvctl --user root:$(cat root.password) get k")
    assert "user name is empty" in refusal(run, "pykvctl get /shop/order")
    assert run("sudo cat /etc/pykvd/pykvd.conf").strip() == settings.strip()
    assert "rescue" not in run("ls /etc/pykvd")


def uninstall(run: Shell) -> None:
    left = "sudo find /etc -name 'pykv*' -prune; find /opt /var/lib -maxdepth 1 -name 'pykv*'"
    run(sample("installing.md", "disable --now"))
    assert run("sudo systemctl show --property SubState --value pykvd") == "dead\n"
    assert run(left).split() == ["/etc/pykvd", "/var/lib/pykvd"]
    run(sample("installing.md", "userdel"))
    assert run(left) == ""
    assert "pykvd" not in run("cat /etc/passwd /etc/group")
