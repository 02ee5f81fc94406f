"""Members report the flags that they should share, so that the doctor and an alert compare them."""

from types import SimpleNamespace

import pytest

from pykvd.api.metrics import settings
from pykvd.common.exposition import render
from pykvd.config import Config
from pykvd.config.catalog import OPTIONS
from pykvd.doctor.samples import Samples

#: The flags in which healthy members may differ, by the reason.
MAY_DIFFER = {
    "the member's own name, addresses and files": """
        name data-dir wal-dir config-file listen-peer-urls listen-client-urls listen-metrics-urls
        listen-client-http-urls initial-advertise-peer-urls advertise-client-urls
        socket-reuse-port socket-reuse-address
    """,
    "only a start reads it": """
        version initial-cluster initial-cluster-state initial-cluster-token join bootstrap-expect
        force-new-cluster initial-election-tick-advance bootstrap-defrag-threshold-megabytes
        discovery discovery-fallback discovery-proxy discovery-srv discovery-srv-name
        discovery-token discovery-endpoints discovery-dial-timeout discovery-request-timeout
        discovery-keepalive-time discovery-keepalive-timeout discovery-insecure-transport
        discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert
        discovery-user discovery-password
    """,
    "the member's role, or its machine's life": """
        leader-priority leave-on-stop on-damage discovery-service enable-grpc-gateway enable-ui
    """,
    "tuning for a machine or its network": """
        workers connection-memory-bytes max-concurrent-streams memory-mlock bcrypt-cost
        grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout
        snapshot-count snapshot-catchup-entries max-snapshots max-wals
        backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
        compaction-batch-limit compaction-sleep-interval raft-read-timeout raft-write-timeout
        watch-progress-notify-interval stabilization-time
    """,
    "precautions that a member takes by itself": """
        strict-reconfig-check feature-gates
        corrupt-check-time compact-hash-check-time downgrade-check-time
    """,
    "the member's logs, metrics and traces": """
        logger log-level log-format log-outputs enable-log-rotation log-rotation-config-json
        warning-apply-duration warning-unary-request-duration metrics enable-pprof
        enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name
        distributed-tracing-instance-id distributed-tracing-sampling-rate
    """,
    "the member's certificates, and whom its network lets in": """
        cert-file key-file client-cert-file client-key-file auto-tls self-signed-cert-validity
        peer-cert-file peer-key-file peer-client-cert-file peer-client-key-file peer-auto-tls
        client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname
        peer-skip-client-san-verification cipher-suites tls-min-version tls-max-version
        cors host-whitelist
    """,
    "another finding reports a difference that matters": """
        hold-level unsafe-no-fsync backup-to backup-key-file peer-trusted-ca-file
    """,
    "the v2 proxy, and etcd's stages of the v2 store": """
        proxy proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout
        proxy-read-timeout v2-deprecation experimental-enable-v2v3
    """,
}


def reported(**options):
    tokens = SimpleNamespace(setting="simple")
    families = settings.families(Config(**options), tokens, [], has_auth=False)
    samples = Samples(render(families).decode()).each("pykvd_setting_info")
    return {labels["flag"]: labels["value"] for labels, _ in samples}


def test_each_flag_is_either_compared_or_listed_as_one_that_may_differ():
    listed = " ".join(MAY_DIFFER.values()).split()
    assert sorted([*reported(), *listed]) == sorted(OPTIONS)


@pytest.mark.parametrize(
    ("mode", "retention", "value"),
    [
        ("periodic", "24h", "24h"),
        ("revision", "1000", "1000"),
        ("periodic", "0", "0"),
        ("periodic", "0s", "0"),
        ("revision", "24h", "0"),
    ],
)
def test_a_retention_that_compacts_nothing_is_reported_as_0(mode, retention, value):
    found = reported(auto_compaction_mode=mode, auto_compaction_retention=retention)
    assert found["auto-compaction-retention"] == value
