"""A store without writes goes on taking snapshots, so that PykvdBackupOld pages nobody."""

import time

import pytest

from pykvd import Config
from tests.simulation.simulator.archive_accidents import Site
from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.run import quiet_logs

#: The default of --backup-every. The alert waits for twice that age.
HOUR = 3600


@pytest.mark.parametrize("archives_changes", [True, False])
def test_the_last_snapshot_of_an_idle_store_never_gets_old(tmp_path, monkeypatch, archives_changes):
    site = Site(0, tmp_path)
    monkeypatch.setattr(time, "time_ns", lambda: right_time(site.scheduler.now))
    server = site.production
    server.config = Config(backup_to=str(site.place), backup_log=archives_changes)
    ages = []
    with quiet_logs():
        server.start()
        server.put(b"the last write")
        for _ in range(3 * 60):
            site.wait(60)
            ages.append(server.archiver.state.snapshot_age)
        server.stop()
    assert HOUR - 60 < max(ages) < HOUR + 60
