"""Builds the recorder, and sets up trials."""

import platform
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import NAMES, ending
from tests.integration.power.cluster import RecordedCluster
from tests.integration.power.cuts import Trial


@pytest.fixture(scope="session")
def recorder(tmp_path_factory):
    if not shutil.which("cc") or platform.libc_ver()[0] != "glibc":
        pytest.skip("the recorder for power cuts needs a C compiler (cc) and glibc")
    library = tmp_path_factory.mktemp("power") / "recorder.so"
    source = Path(__file__).with_name("recorder.c")
    subprocess.run(["cc", "-O1", "-shared", "-fPIC", source, "-ldl", "-o", library], check=True)
    return library


@pytest.fixture
def new_trial(recorder, tmp_path):
    @contextmanager
    def new_trial(members=1, seed=0, random_cuts=0, never_synced=""):
        print(f"seed {seed}")
        # On a fast disk the event loop syncs the log, on a slow one a thread.
        sync_ms = (2, 0, 8)[seed % 3]
        with memory_directory() as home:
            cluster = RecordedCluster(home, NAMES[:members], recorder, sync_ms)
            with ending(cluster):
                yield Trial(cluster, seed, Random(seed), random_cuts, tmp_path, never_synced)

    return new_trial
