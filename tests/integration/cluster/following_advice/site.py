"""Members that an operator runs by hand, and who does what their messages say."""

import re
import shlex
import subprocess

from tests.harness import Failure, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.cluster import QUICK, Cluster, Member
from tests.integration.cluster.requests import get, put
from tests.integration.pykvctl.runner import run_cli

STATIC, JOIN = "--initial-cluster", "--join"
STATE = "--initial-cluster-state"
#: Refusals that end by themselves, so that an operator types the command again.
TOO_EARLY = "unhealthy cluster|in sync with leader"


class Host(Member):
    """`usual` are its right flags, and `typed` those that differ; None leaves a flag out."""

    scheme = "http"

    def __init__(self, name, home):
        super().__init__(name, home, (*QUICK, "--stabilization-time=100ms"))
        self.usual, self.typed = {}, {}

    @property
    def peer_url(self):
        return f"{self.scheme}://127.0.0.1:{self.peer_port}"

    def _addresses(self):
        own = dict(each.split("=", 1) for each in super()._addresses()[:-2])
        flags = own | self.usual | self.typed
        return [f"{flag}={value}" for flag, value in flags.items() if value is not None]

    def says(self, text):
        """Wait for a log line with this text; returns the line's texts."""

        def find():
            lines = ("; ".join(map(str, line.values())) for line in self.log())
            return next((line for line in lines if text in line), None)

        wait_until(lambda: find() or not self.running, f"{self.name} to say {text!r}", 30)
        assert find(), f"{self.name} has ended without saying {text!r}"
        return find()


class Site(Cluster):
    """Three hosts for one `way` of forming a cluster. It remembers the acknowledged writes."""

    def __init__(self, home, way):
        super().__init__(home, ("n1", "n2", "n3"), ())
        self.way, self.written, self.backup = way, [], str(home / "backup.db")
        self.plan(*self)

    def make_member(self, name):
        return Host(name, self.home / name)

    def plan(self, *founders):
        """Give these hosts the flags of a cluster that they found."""
        for host in self:
            listed = founders if host in founders else self
            if self.way == JOIN:
                host.usual[JOIN] = ",".join(each.peer_url for each in self)
                host.usual["--bootstrap-expect"] = len(founders)
            else:
                host.usual[STATIC] = ",".join(f"{each.name}={each.peer_url}" for each in listed)
                host.usual[STATE] = "new" if host in founders else "existing"

    def secure(self):
        authority = CertificateAuthority(self.home)
        for host in self:
            host.scheme = "https"
            host.usual |= certificate(authority.issue(host.name, common_name="member"))
            host.usual["--peer-trusted-ca-file"] = authority.file
            host.usual["--peer-client-cert-auth"] = "true"
            host.usual["--peer-cert-allowed-cn"] = "member"
        self.plan(*self)
        return authority

    def found(self, count=3):
        """Start a cluster of the first hosts, and write to it."""
        founders = list(self)[:count]
        self.plan(*founders)
        self.run(*founders)
        self.write(founders[0])

    def run(self, *hosts):
        for host in hosts:
            host.spawn()
        for host in hosts:
            host.wait_ready()

    def write(self, host):
        key = b"key%d" % len(self.written)
        put(host, key, b"value")
        self.written.append(key)

    def lose_all(self):
        """Only a snapshot of the cluster is left."""
        self.found()
        self.ctl(f"snapshot save {self.backup}")
        for host in self:
            host.kill()
            host.wipe()

    def restore(self, host, *, alone=False, more=""):
        flags = f"--name={host.name} --initial-advertise-peer-urls={host.peer_url} "
        flags = "" if alone else f"{flags} {STATIC}={self.initial_cluster()}"
        return self.ctl(f"snapshot restore {self.backup} --data-dir={host.data} {flags} {more}")

    def add(self, host, url=None):
        self.ctl(f"member add {host.name} --peer-urls={url or host.peer_url}")

    def ctl(self, line, environ=None):
        """Both outputs of a pykvctl command, which must succeed."""
        environ = environ or {"ETCDCTL_ENDPOINTS": self["n1"].endpoint}
        printed = []

        def is_accepted():
            out, errors, status = run_cli([*shlex.split(line), "--command-timeout=30s"], environ)
            printed[:] = out.decode(), errors.decode()
            assert not status or re.search(TOO_EARLY, printed[1]), f"{line}: {printed[1]}"
            return not status

        wait_until(is_accepted, line, pause=0.5)
        return "".join(printed)

    def follow(self, host, advice):
        """Stop the host, type the commands in backquotes, and start it with the named flags."""
        host.stop()
        before, _, after = advice.partition("when it runs")
        environ, printed = {}, ""
        for command in re.findall("`(.*?)`", before):
            program, *words = shlex.split(command)
            if program == "export":
                environ.update(word.split("=", 1) for word in words)
            elif program == "pykvctl":
                printed += self.ctl(shlex.join(words), environ)
            elif program == STATIC:
                host.typed[STATIC] = re.search('ETCD_INITIAL_CLUSTER="(.*)"', printed)[1]
            elif program.startswith("--"):
                host.typed.update([program.split("=", 1)])
            else:
                subprocess.run(["sh", "-c", command], check=True)
        host.spawn()
        for command in re.findall("`pykvctl (.*?)`", after):
            host.wait_ready()
            self.ctl(command.replace("ID", re.search(r"(\w+) added as", printed)[1]), environ)

    def correct(self, host, said, flag):
        """Start the host with the right value of a flag, which the message must name."""
        assert re.search(f"{flag}(?![\\w-])", said), said
        host.stop()
        del host.typed[flag]
        host.spawn()

    def assert_works(self):
        """All hosts are the voters of one cluster, take writes, and have the earlier ones."""
        for host in self:
            if host.process is None:
                host.spawn()
        for host in self:
            host.wait_ready()

        def votes(host):
            status = host.status()
            return not isinstance(status, Failure) and status.leader and not status.isLearner

        wait_until(lambda: all(map(votes, self)), "all to vote", pause=0.1)
        for host in self:
            self.write(host)
        for host in self:
            members = self.member_list(host).values()
            assert sorted(each.name for each in members) == sorted(self.by_name)
            assert {get(host, key) for key in self.written} == {b"value"}


def certificate(pair):
    return {"--peer-cert-file": pair.cert, "--peer-key-file": pair.key}
