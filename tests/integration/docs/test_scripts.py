"""The recipes of docs/scripts.md, on a member with the certificates and auth of production.md."""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml

import pykvd
from pykvd.config.urls import URL
from tests.harness import free_port, wait_until
from tests.integration.docs.samples import ROOT, sample
from tests.integration.other_clients.programs import needs, program
from tests.integration.pykvctl.runner import run_cli

HOSTS = re.compile(r"n1\.example\.com[^\]?]*")


class Production:
    """One member, the cluster's folder in `home`, and a shell that has read `admin/env`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.endpoint = f"127.0.0.1:{free_port()}"
        self.folder = home / "pykvd-cluster"
        assert run_cli(["init", "127.0.0.1", f"--dir={self.folder}"], {})[2] == 0
        env = self.folder / "admin/env"
        env.write_text(env.read_text().replace("127.0.0.1:2379", self.endpoint))
        self.variables = dict(re.findall(r"export (\w+)=(.*)", env.read_text()))
        path = os.pathsep.join([str(home), str(Path(sys.executable).parent), os.environ["PATH"]])
        self.environ = {"PATH": path, "PYTHONPATH": str(ROOT)}

    def config(self) -> pykvd.Config:
        url, files = URL.parse(f"https://{self.endpoint}"), self.folder / "hosts/127.0.0.1"
        return pykvd.Config(
            listen_client_urls=(url,),
            advertise_client_urls=(url,),
            listen_peer_urls=(),
            cert_file=f"{files}/tls.crt",
            key_file=f"{files}/tls.key",
            trusted_ca_file=f"{files}/ca.crt",
            client_cert_auth=True,
            require_auth=True,
            bcrypt_cost=4,
        )

    def ctl(self, line: str) -> str:
        out, err, status = run_cli([*shlex.split(line), "--command-timeout=60s"], self.variables)
        assert status == 0, err
        return out.decode()

    def sh(self, script: str, typed: str = "") -> "subprocess.CompletedProcess[str]":
        options = {"cwd": self.home, "env": self.environ | self.variables, "timeout": 200}
        return subprocess.run(
            ["sh", "-c", script],
            input=typed,
            capture_output=True,
            text=True,
            check=False,
            **options,
        )

    @contextmanager
    def serving(self, line: str, variables: dict[str, str]):
        """Run a service, which must end with the status 0 at SIGTERM."""
        environ = self.environ | variables
        with subprocess.Popen(["sh", "-c", f"exec {line}"], cwd=self.home, env=environ) as service:
            try:
                yield service
            finally:
                service.terminate()
        assert service.returncode == 0

    def stand_in(self, name: str, script: str) -> None:
        """Write one of the reader's own programs."""
        (self.home / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.home / name).chmod(0o755)

    def read(self, name: str) -> str:
        return (self.home / name).read_text() if (self.home / name).exists() else ""

    def localized(self, text: str) -> str:
        """Put this member and this folder into a sample."""
        text = HOSTS.sub(self.endpoint, text).replace("/opt/pykvd/bin/", "")
        text = re.sub(r"/etc/(\w+)(/pykvd)?", rf"{self.folder}/users/\1", text)
        return text.replace("/opt/shop", str(self.home))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Production(tmp_path_factory.mktemp("production"))
    with pykvd.serve(site.config(), data_dir=site.home / "data"):
        site.ctl("auth init")
        site.ctl("auth app shop /shop/")
        yield site


def recipe(part: str) -> str:
    return sample("scripts.md", part)


def unit(site, part):
    """The command and the variables of a sample of systemd's."""
    settings = dict(line.split("=", 1) for line in site.localized(recipe(part)).splitlines()[1:])
    assert settings["KillMode"] == "mixed"
    name, _, value = settings["Environment"].partition("=")
    return settings["ExecStart"].replace("%H", "web1"), {name: value}


def test_compare_and_set_loses_no_update_and_stops_at_a_missing_key(site):
    loop = recipe("until")
    assert site.sh(loop).returncode == 10
    site.ctl("put /shop/hosts first")
    assert site.sh(f"({loop}) & ({loop}) & wait").stdout == "OK\nOK\n"
    assert site.ctl("get --raw /shop/hosts").split(",") == ["first", *[socket.gethostname()] * 2]


def test_a_registered_service_appears_in_the_rendered_file_and_an_empty_prefix_changes_nothing(
    site,
):
    (site.home / "render.sh").write_text(recipe("upstreams.new"))
    site.stand_in("nginx", "cat upstreams.conf >>reloaded")
    site.stand_in(
        "serve", "trap 'exit 0' TERM; trap 'echo >hup' HUP; echo >up; while sleep .1; do :; done"
    )
    with site.serving(recipe("follow /shop/").strip() + " 2>follow.log", site.variables):
        with site.serving(*unit(site, "register upstreams")) as service:
            wait_until(lambda: site.read("reloaded") and site.read("up"), "the reload", pause=0.05)
            service.send_signal(signal.SIGHUP)
            wait_until(lambda: site.read("hup"), "the signal")
            failures = site.read("follow.log").count("again in")
        wait_until(lambda: site.read("follow.log").count("again in") > failures, "the refusal")
    assert site.read("reloaded") == site.read("upstreams.conf") == "server web1:8080;\n"


@pytest.mark.parametrize("part", ["DATABASE_URL=", "to_entries"])
def test_a_program_gets_its_variables_or_does_not_start(site, part):
    site.stand_in("serve", 'echo "started $DATABASE_URL"')
    site.ctl("del /shop/env/ --prefix")
    missing = site.sh(recipe(part))
    assert (bool(missing.returncode), missing.stdout) == (True, "")
    value = "pg://a b'$(false)\"c"
    site.ctl(f"put /shop/env/DATABASE_URL {shlex.quote(value)}")
    assert site.sh(recipe(part)).stdout == f"started {value}\n"


def test_the_unit_for_cron_waits_for_three_in_berlin(site):
    site.stand_in("report", "true")
    with site.serving(*unit(site, "schedule run")):
        wait_until(lambda: site.ctl("schedule list /shop/"), "the schedule", pause=0.1)
    status = site.ctl("schedule status /shop/schedules/report")
    assert re.search(r"next run\t.*T03:00:00\+0[12]:00", status)


def test_the_crontab_runs_once_and_has_nothing_to_mail(site):
    site.stand_in("report", "echo >>reports")
    site.stand_in("date", "echo 2030-01-01")
    env = site.folder / "users/shop/env"
    env.write_text(env.read_text().replace("127.0.0.1:2379", site.endpoint))
    line = site.localized(recipe("/shop/cron/")).split(maxsplit=5)[5].replace(r"\%", "%")
    assert [(x.stdout, x.stderr) for x in (site.sh(line), site.sh(line))] == [("", "")] * 2
    assert site.read("reports") == "\n"


def test_drift_fails_the_step_without_showing_a_value(site):
    site.ctl("put /shop/config/password old-secret")
    site.ctl(f"export /shop/config/ {site.home}/shop.yaml")
    assert site.sh(recipe("shop.yaml")).returncode == 0
    site.ctl("put /shop/config/password new-secret")
    done = site.sh(recipe("shop.yaml"))
    assert (done.returncode, "password" in done.stdout, "secret" in done.stdout) == (
        10,
        True,
        False,
    )


def fetch(port, path, **headers):
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except OSError:
        return 0, ""
    finally:
        connection.close()


def test_the_scrape_job_reaches_the_metrics_and_has_the_name_that_the_rules_expect(site):
    port = free_port()
    site.ctl("queue put queues/mail hello")
    with site.serving(recipe("queue metrics").replace("9379", str(port)), site.variables):
        wait_until(lambda: "queues/mail" in fetch(port, "/metrics")[1], "a scrape", pause=0.1)
    settings = yaml.safe_load(recipe("scrape_configs"))
    rules = (ROOT / "deploy/prometheus" / settings["rule_files"][0]).read_text()
    assert f'job="{settings["scrape_configs"][0]["job_name"]}"' in rules
    page = (ROOT / "docs/scripts.md").read_text()
    assert set(re.findall(r"\bPykvd\w+", page)) == set(re.findall(r"alert: (\w+)", rules))


def test_two_environments_stay_apart(site):
    staging = Production(site.home / "other")
    with pykvd.serve(staging.config(), data_dir=staging.home / "data"):
        staging.ctl("auth init")
        (site.home / "staging").symlink_to(staging.folder)
        done = site.sh(recipe(". staging/admin/env"))
    assert (done.returncode, done.stderr) == (0, "")
    assert re.findall("endpoints\t(.*)", done.stdout) == [staging.endpoint, site.endpoint]
    assert (staging.folder / "users/shop/tls.crt").exists()
    shown = (ROOT / "docs/scripts.md").read_text().partition("$ pykvctl whoami\n")[2]
    assert re.findall("(.*)\t", site.ctl("whoami")) == re.findall("(.*)\t", shown)
    assert "user\troot\nuser from\tETCDCTL_CERT\nauth\ton\nroles\troot\n" in done.stdout


@needs("traefik", "traefik")
def test_traefik_routes_by_the_keys(site):
    web, ping = free_port(), free_port()
    script = recipe("auth app traefik").replace("10.0.0.7:8080", f"127.0.0.1:{ping}")
    assert site.sh(f"set -e\n{script}").returncode == 0
    settings = yaml.safe_load(site.localized(recipe("providers:")))
    settings["global"] = {"checkNewVersion": False, "sendAnonymousUsage": False}
    ports = {"web": web, "ping": ping}
    settings["entryPoints"] = {name: {"address": f"127.0.0.1:{n}"} for name, n in ports.items()}
    settings["entryPoints"]["web"]["asDefault"] = True
    settings["ping"] = {"entryPoint": "ping"}
    (site.home / "traefik.yml").write_text(yaml.safe_dump(settings))

    def wait_for(status):
        wait_until(lambda: fetch(web, "/ping", Host="shop.example.com")[0] == status, status)

    with program(site.home, "traefik", "--configfile=traefik.yml"):
        wait_for(200)
        site.ctl("del traefik/http/routers/ --prefix")
        wait_for(404)


#: In a process of its own, because the driver changes how urllib3 connects.
PATRONI = """
import sys, yaml
from patroni.dcs import get_dcs

settings = yaml.safe_load(sys.stdin) | {"scope": "db", "ttl": 60, "loop_wait": 1}
settings["retry_timeout"] = 60
one, two = (get_dcs(settings | {"name": name}) for name in ("pg1", "pg2"))
assert one.initialize(create_new=True)
for each in (one, two):
    each.get_cluster()
    assert each.touch_member({"conn_url": "postgres://127.0.0.1", "state": "running"})
assert one.attempt_to_acquire_leader() and not two.attempt_to_acquire_leader()
while not (cluster := two.get_cluster()).leader:
    two.watch(None, 0.1)
assert one.update_leader(cluster, 100, None, None)
"""


def test_patroni_elects_a_leader(site):
    pytest.importorskip("patroni", reason="patroni is not installed")
    done = site.sh(f"set -e\n{recipe('auth app patroni')}", "PASSWORD\nPASSWORD\n")
    assert done.returncode == 0, done.stderr
    done = site.sh(f"python -c {shlex.quote(PATRONI)}", site.localized(recipe("etcd3:")))
    assert done.returncode == 0, done.stderr
    assert site.ctl("get --raw /service/db/leader") == "pg1"
