"""Everything that is measured under load, in the order in which it runs.

`WORKLOADS` on a single server, `CLUSTER_WORKLOADS` on three members, `SECURE_WORKLOADS` on three
members with mutual TLS.
"""

from benchmarks.workload import Workload
from benchmarks.workloads.auth import AUTH_WORKLOADS
from benchmarks.workloads.cluster import THREE_MEMBER_WORKLOADS
from benchmarks.workloads.gateway import GATEWAY_WORKLOADS
from benchmarks.workloads.go_client import GO_CLUSTER_WORKLOADS, GO_SECURE_WORKLOADS, GO_WORKLOADS
from benchmarks.workloads.kubernetes import KUBERNETES_WORKLOADS
from benchmarks.workloads.lease import LEASE_WORKLOADS
from benchmarks.workloads.mixed import MIXED_WORKLOADS
from benchmarks.workloads.put import PUT_WORKLOADS
from benchmarks.workloads.ranges import RANGE_WORKLOADS
from benchmarks.workloads.scraped import SCRAPED_WORKLOADS
from benchmarks.workloads.tls import TLS_WORKLOADS
from benchmarks.workloads.txn import TXN_WORKLOADS
from benchmarks.workloads.watch import WATCH_WORKLOADS

# Writes come first, on a small store; leases late, because those granted stay; auth
# last, because it stays on.
WORKLOADS: tuple[Workload, ...] = (
    *PUT_WORKLOADS,
    *SCRAPED_WORKLOADS,
    *GATEWAY_WORKLOADS,
    *TLS_WORKLOADS,
    *TXN_WORKLOADS,
    *GO_WORKLOADS,
    *WATCH_WORKLOADS,
    *RANGE_WORKLOADS,
    *MIXED_WORKLOADS,
    *LEASE_WORKLOADS,
    *AUTH_WORKLOADS,
)
CLUSTER_WORKLOADS = (*THREE_MEMBER_WORKLOADS, *GO_CLUSTER_WORKLOADS)
SECURE_WORKLOADS = (*KUBERNETES_WORKLOADS, *GO_SECURE_WORKLOADS)

BY_NAME = {
    workload.name: workload for workload in (*WORKLOADS, *CLUSTER_WORKLOADS, *SECURE_WORKLOADS)
}
