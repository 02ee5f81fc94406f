"""The checks notice lost and wrong data in a member that runs well."""

import pytest

from tests.integration.cluster.requests import put
from tests.integration.power.checks import check_members
from tests.integration.power.journal import Progress
from tests.integration.power.writers import Writers


def test_the_power_cut_checker_reports_lost_writes_wrong_values_and_revision_rollbacks(new_trial):
    with new_trial() as trial:
        cluster = trial.cluster
        cluster.start()
        Writers(cluster).write("w1", 15)
        check_members(cluster, Progress(writes={"w1": 15}, revision=16))
        with pytest.raises(AssertionError, match="n1 has lost writes 16 to 17 of w1"):
            check_members(cluster, Progress(writes={"w1": 17}))
        with pytest.raises(AssertionError, match="n1 has lost writes 1 to 1 of w2"):
            check_members(cluster, Progress(writes={"w2": 1}))
        with pytest.raises(AssertionError, match="n1 went back from revision 99"):
            check_members(cluster, Progress(revision=99))
        put(cluster["n1"], b"w1/3", b"other")
        with pytest.raises(AssertionError, match=r"wrong or missing values of \[b'w1/3'\]"):
            check_members(cluster, Progress())
