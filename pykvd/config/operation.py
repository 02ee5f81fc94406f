"""Options for operators: compaction, metrics, tracing, logs, old APIs."""

from pykvd.config.fields import Bool, Converted, Counted, CountedRetention, Int, Seconds, Strings
from pykvd.config.gates import FEATURE_GATES, FeatureGates
from pykvd.config.options import (
    BOOL,
    COUNTED_RETENTION,
    DURATION,
    INT,
    LIST_SET,
    MILLISECONDS,
    TEXT,
    Options,
    UnsetText,
    choice,
    option,
)

DEFAULT_LOG_ROTATION = (
    '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'
)


class UpkeepOptions(Options):
    """The options of compaction, of the snapshots' format, and of feature gates."""

    auto_compaction_mode: str = option(
        "periodic", TEXT, "Unit of the retention: periodic (time) or revision (count)."
    )
    auto_compaction_retention: CountedRetention = option(
        UnsetText("0"),
        COUNTED_RETENTION,
        "History kept by auto compaction: 30m or 7d, hours, or revisions; 0 turns it off.",
    )
    early_compaction: Bool = option(
        False,
        BOOL,
        "Near the quota, compact history that the retention would keep, rather than refuse writes.",
    )
    auto_disarm: Bool = option(
        True,
        BOOL,
        "Defragment near the quota, and clear this member's NOSPACE alarm once there is room.",
    )
    compaction_batch_limit: Int = option(
        1000,
        INT,
        "Revisions removed in one batch of a compaction.",
        was="experimental-compaction-batch-limit",
        zero_is_default=True,
    )
    compaction_sleep_interval: Seconds = option(
        0.01,
        DURATION,
        "Pause between two batches of a compaction.",
        was="experimental-compaction-sleep-interval",
        zero_is_default=True,
    )
    snapshot_format: str = option(
        "pykvd",
        choice("pykvd", "etcd"),
        "Format of the snapshots that clients save: pykvd, or etcd, which etcdutl can read.",
    )
    feature_gates: Converted[FeatureGates, str] = option(
        FeatureGates(), FEATURE_GATES, "Features to turn on or off as Name=true,Other=false."
    )


class ObservationOptions(Options):
    """The options of metrics, profiles and traces."""

    metrics: str = option("basic", TEXT, "basic, or extensive for histograms of gRPC latency.")
    enable_pprof: Bool = option(False, BOOL, "Serve profiles at /debug/pprof/.")
    enable_distributed_tracing: Bool = option(
        False,
        BOOL,
        "Export traces to an OpenTelemetry collector.",
        was="experimental-enable-distributed-tracing",
    )
    distributed_tracing_address: str = option(
        "localhost:4317",
        TEXT,
        "Address of the OpenTelemetry collector.",
        was="experimental-distributed-tracing-address",
    )
    distributed_tracing_service_name: str = option(
        "etcd",
        TEXT,
        "Name of the service in traces.",
        was="experimental-distributed-tracing-service-name",
    )
    distributed_tracing_instance_id: str = option(
        "",
        TEXT,
        "Id of this instance in traces.",
        was="experimental-distributed-tracing-instance-id",
    )
    distributed_tracing_sampling_rate: Int = option(
        0,
        INT,
        "Samples per million traces.",
        was="experimental-distributed-tracing-sampling-rate",
    )


class LogOptions(Options):
    """The options of the log's level, format and outputs."""

    logger: str = option("zap", TEXT, "Only zap, the JSON line format.")
    log_level: str = option("info", TEXT, "debug, info, warn, error, panic or fatal.")
    log_format: str = option("json", TEXT, "json or console.")
    log_outputs: Strings = option(
        ("default",), LIST_SET, "default, stdout, stderr or files; each gets the full log."
    )
    audit_log: str = option(
        "auth",
        choice("auth", "writes"),
        "auth logs changes of users and roles, and denied requests; writes also logs each change "
        "of a key.",
    )
    enable_log_rotation: Bool = option(False, BOOL, "Rotate the log file.")
    log_rotation_config_json: str = option(
        DEFAULT_LOG_ROTATION, TEXT, "Log rotation settings, as JSON."
    )


class LegacyOptions(Options):
    """The options of the v2 API and its proxy, which etcd had up to 3.5."""

    v2_deprecation: str = option(
        "write-only",
        choice("not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"),
        "Stage of the removal of the v2 store.",
    )
    enable_v2: Bool = option(False, BOOL, "Serve the v2 API.")
    experimental_enable_v2v3: str = option("", TEXT, "Prefix for a v2 API kept in v3 keys.")
    proxy: str = option("off", choice("off", "readonly", "on"), "Run as a v2 proxy.")
    proxy_failure_wait: Counted = option(
        5000, MILLISECONDS, "Milliseconds that the proxy avoids a failed member."
    )
    proxy_refresh_interval: Counted = option(
        30000, MILLISECONDS, "Milliseconds between refreshes of the proxy's member list."
    )
    proxy_dial_timeout: Counted = option(
        1000, MILLISECONDS, "Dial timeout in milliseconds; 0 means no limit."
    )
    proxy_write_timeout: Counted = option(
        5000, MILLISECONDS, "Write timeout in milliseconds; 0 means no limit."
    )
    proxy_read_timeout: Counted = option(
        0, MILLISECONDS, "Read timeout in milliseconds; 0 means no limit."
    )
