"""What three machines of a `site` may start from: nothing, a backup, or their old directories."""

import shutil
from contextlib import contextmanager

from pykvd import backup
from tests.harness.backups import STARTS, Backups
from tests.harness.server import memory_directory
from tests.simulation.simulator.site import Layout, site_of

LAYOUT = Layout(3, joins=False, by_name=True)
EMPTY, OLD_DIRECTORY = "empty", "old directory"
ALL_STARTS = (EMPTY, OLD_DIRECTORY, *STARTS)


@contextmanager
def made_sources():
    """The backups, and the directories that three members had before."""
    with memory_directory() as home:
        with site_of(layout=LAYOUT) as site:
            for machine in site.machines:
                machine.start()
            site.await_one_cluster()
            for machine in site.machines:
                shutil.copytree(machine.copy_disk().directory, home / machine.name)
        yield Backups(home, site.machines[0].url)


def prepare(site, sources, starts, token):
    # Members that start without their old data are told so, and stop.
    site.checks.forgetful = True
    for machine, start in zip(site.machines, starts, strict=True):
        machine.options["initial_cluster_token"] = token
        fill_disk(machine, sources, start)


def fill_disk(machine, sources, start):
    if start == OLD_DIRECTORY:
        shutil.copytree(sources.home / machine.name, machine.disk.directory)
    elif start != EMPTY:
        listed = ",".join(f"m{each.number}={each.url}" for each in machine.site.machines)
        target = backup.Target(
            name=f"m{machine.number}",
            initial_cluster=machine.options.get("initial_cluster", listed),
            initial_cluster_token=machine.options["initial_cluster_token"],
            initial_advertise_peer_urls=machine.url,
            data_dir=machine.disk.directory,
        )
        sources.restore(start, target)
