"""Options of the member itself: its addresses, its storage, its clocks and its limits."""

from pykvd.common.etcd import quota
from pykvd.config.fields import AutoBool, Bool, Counted, FilePath, Int, Seconds, Urls
from pykvd.config.options import (
    AUTO_BOOL,
    BOOL,
    DURATION,
    INT,
    INT64,
    MILLISECONDS,
    PATH,
    TEXT,
    UINT,
    UINT32,
    UINT64,
    URLS,
    Options,
    UnsetUrls,
    option,
    sized,
)
from pykvd.config.urls import parse_urls

DEFAULT_NAME = "default"
DEFAULT_PEER_URLS = UnsetUrls(parse_urls("http://localhost:2380"))
DEFAULT_CLIENT_URLS = UnsetUrls(parse_urls("http://localhost:2379"))


class AddressOptions(Options):
    """The options of the member's name, its addresses, and the limits of its connections."""

    name: str = option(DEFAULT_NAME, TEXT, "Name of this member, unique in its cluster.")
    listen_peer_urls: Urls = option(DEFAULT_PEER_URLS, URLS, "URLs to listen on for peer traffic.")
    listen_client_urls: Urls = option(
        DEFAULT_CLIENT_URLS,
        URLS,
        "URLs to listen on for clients: gRPC, and HTTP unless --listen-client-http-urls is set.",
    )
    listen_client_http_urls: Urls = option(
        (), URLS, "URLs for HTTP only; --listen-client-urls then serves only gRPC."
    )
    listen_metrics_urls: Urls = option(
        (), URLS, "Additional URLs for /metrics and the health checks."
    )
    max_request_bytes: Int = option(
        1_572_864,
        sized(UINT),
        "Maximum request size in bytes, capped at 64MiB.",
    )
    connection_memory_bytes: Int = option(
        0,
        sized(UINT64),
        "Memory limit for the request and response buffers of all connections; 0 for a quarter of "
        "the process's limit.",
    )
    workers: Int = option(
        0,
        UINT,
        "Worker processes that accept client connections, so that TLS, HTTP/2 and reads of single "
        "keys can use more CPUs; 0 for none.",
    )
    max_txn_ops: Int = option(128, UINT, "Maximum operations in one branch of a transaction.")
    max_concurrent_streams: Int = option(
        2**32 - 1, UINT32, "Maximum concurrent HTTP/2 streams per client connection."
    )
    grpc_keepalive_min_time: Seconds = option(
        5.0, DURATION, "Minimum interval between a client's pings."
    )
    grpc_keepalive_interval: Seconds = option(
        7200.0, DURATION, "Time between the server's pings on an idle connection; 0 turns them off."
    )
    grpc_keepalive_timeout: Seconds = option(
        20.0,
        DURATION,
        "Ping timeout, after which the connection is closed; 0 turns the pings off.",
    )
    enable_grpc_gateway: Bool = option(True, BOOL, "Serve the JSON gateway at /v3/.")
    enable_ui: AutoBool = option(
        None,
        AUTO_BOOL,
        "Serve the web console at /ui/; auto serves it only to this machine, if a client URL is a "
        "loopback address.",
    )
    socket_reuse_port: Bool = option(
        False, BOOL, "Set SO_REUSEPORT on listeners.", file="socket-options.reuse-port"
    )
    socket_reuse_address: Bool = option(
        False, BOOL, "Set SO_REUSEADDR on listeners.", file="socket-options.reuse-address"
    )


class StorageOptions(Options):
    """The options of where the member keeps its data, and how it writes that data."""

    data_dir: FilePath = option("", PATH, "Data directory; empty means <name>.etcd.")
    wal_dir: FilePath = option(
        "", PATH, "Directory of the write-ahead log; empty means inside the data directory."
    )
    quota_backend_bytes: Int = option(
        quota.DEFAULT_BYTES,
        sized(INT64),
        "Database size that raises the NOSPACE alarm; negative means no quota.",
        zero_is_default=True,
    )
    snapshot_count: Int = option(
        10_000,
        UINT64,
        "Applied entries between two snapshots of the log; 32 MiB of changes also trigger one.",
        zero_is_default=True,
    )
    snapshot_catchup_entries: Int = option(
        5000,
        UINT64,
        "Log entries kept behind a snapshot for slow followers.",
        was="experimental-snapshot-catchup-entries",
        was_file="experimental-snapshot-catch-up-entries",
    )
    max_snapshots: Int = option(5, UINT, "Snapshot files kept; 0 keeps all.")
    max_wals: Int = option(5, UINT, "Log files kept; 0 keeps all.")
    backend_batch_interval: Seconds = option(
        0.0,
        DURATION,
        "Maximum time before changes are committed to the database file; 0 means 100ms, "
        "or 1s while small writes keep coming.",
    )
    backend_batch_limit: Int = option(
        10_000,
        INT,
        "Maximum number of changes before a commit to the database file.",
        zero_is_default=True,
    )
    backend_bbolt_freelist_type: str = option("", TEXT, "Freelist type of etcd's database file.")
    bootstrap_defrag_threshold_megabytes: Int = option(
        0,
        UINT,
        "Defragment at start when at least this much would be freed; 0 means never.",
        was="experimental-bootstrap-defrag-threshold-megabytes",
    )
    memory_mlock: Bool = option(
        False, BOOL, "Lock the process's pages in RAM.", was="experimental-memory-mlock"
    )
    unsafe_no_fsync: Bool = option(
        False, BOOL, "Never sync to disk. A power cut then loses acknowledged writes."
    )


class TimingOptions(Options):
    """Raft timing, the intervals of maintenance, and the thresholds for slowness warnings."""

    heartbeat_interval: Counted = option(
        100, MILLISECONDS, "Milliseconds between a leader's heartbeats."
    )
    election_timeout: Counted = option(
        1000,
        MILLISECONDS,
        "Milliseconds without a leader after which a follower starts an election.",
    )
    initial_election_tick_advance: Bool = option(
        True, BOOL, "Skip most of the first election timeout at start."
    )
    raft_read_timeout: Seconds = option(
        5.0, DURATION, "Read timeout of connections between members.", file=""
    )
    raft_write_timeout: Seconds = option(
        5.0, DURATION, "Write timeout of connections between members.", file=""
    )
    watch_progress_notify_interval: Seconds = option(
        600.0,
        DURATION,
        "Time between the progress notifications of an idle watch.",
        was="experimental-watch-progress-notify-interval",
        zero_is_default=True,
    )
    warning_apply_duration: Seconds = option(
        0.1,
        DURATION,
        "Log requests that take longer than this to apply.",
        was="experimental-warning-apply-duration",
    )
    warning_unary_request_duration: Seconds = option(
        0.3,
        DURATION,
        "Log unary requests that take longer than this.",
        was="experimental-warning-unary-request-duration",
        zero_is_default=True,
    )
    corrupt_check_time: Seconds = option(
        0.0,
        DURATION,
        "Interval between hash comparisons across members; 0 turns it off.",
        was="experimental-corrupt-check-time",
    )
    compact_hash_check_time: Seconds = option(
        60.0,
        DURATION,
        "Interval between comparisons of the members' compaction hashes.",
        was="experimental-compact-hash-check-time",
    )
    downgrade_check_time: Seconds = option(
        5.0,
        DURATION,
        "Interval between downgrade checks.",
        was="experimental-downgrade-check-time",
    )
