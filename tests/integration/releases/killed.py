"""The clusters of `tests/data/killed`, which run in any directory without fixed ports."""

from contextlib import chdir, contextmanager

from tests.harness.releases import REPOSITORY
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import NAMES, QUICK, Cluster, Member, ending

FOLDER = REPOSITORY / "tests" / "data" / "killed"
#: The release that wrote each format.
WRITERS = {
    1: "0.2.0",
    2: "0.3.0",
    3: "0.5.0",
    4: "0.6.0",
    5: "0.14.1",
    6: "0.15.0",
    7: "0.16.0",
}


class _Member(Member):
    @property
    def peer_url(self):
        return f"unix://{self.name}:2380"


class _Cluster(Cluster):
    def make_member(self, name):
        return _Member(name, self.home / name, self.flags)


@contextmanager
def portable_cluster(*flags):
    """Three members that reach each other at sockets in the working directory, and archive."""
    with memory_directory() as home, chdir(home):
        backups = (f"--backup-to={home / 'archive'}", "--backup-lag=1s")
        cluster = _Cluster(home, NAMES, (*QUICK, *backups, "--bcrypt-cost=4", *flags))
        with ending(cluster):
            yield cluster
