"""The checks: each takes the facts and yields findings. Read `CHECKS`, then `consensus`.

Each rule in deploy/prometheus/pykvd-alerts.yaml names its check, and has the same thresholds. The
severities may differ: a check judges a moment, and an alert knows how long a trouble has lasted.
`tests/unit/doctor/test_alerts.py` and `tests/integration/doctor/test_alert_rules.py` compare them.
"""

from collections.abc import Callable, Iterator

from pykvd.doctor.checks.clients import load, requests
from pykvd.doctor.checks.consensus import clusters, elections, lag, leader, members, voters
from pykvd.doctor.checks.data import alarms, backups, compaction, integrity, prefixes, quota
from pykvd.doctor.checks.machines import clocks, cpu, descriptors, disks, links, logs, memory, space
from pykvd.doctor.checks.settings import (
    certificates,
    drift,
    durability,
    exposure,
    level,
    releases,
    setup,
)
from pykvd.doctor.facts import Facts
from pykvd.doctor.findings import Finding

#: All checks, with causes before their symptoms. Each function's name is the name of its check in
#: the JSON output, so it must not change.
CHECKS: tuple[Callable[[Facts], Iterator[Finding]], ...] = (
    *(leader, members, clusters, alarms, integrity),
    *(load, cpu, disks, links, logs, descriptors, clocks, elections, lag, voters),
    *(space, memory, quota, prefixes, compaction, requests, backups),
    *(durability, certificates, releases, level, drift, setup, exposure),
)
