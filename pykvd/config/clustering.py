"""Options about the other members: bootstrap, elections and discovery."""

from pykvd.config.fields import Bool, FilePath, Int, Seconds, Strings, Urls
from pykvd.config.member import DEFAULT_CLIENT_URLS, DEFAULT_NAME, DEFAULT_PEER_URLS
from pykvd.config.options import (
    BOOL,
    DURATION,
    INT,
    LIST,
    PATH,
    TEXT,
    URLS,
    Options,
    choice,
    option,
)
from pykvd.config.urls import format_urls

DEFAULT_INITIAL_CLUSTER = f"{DEFAULT_NAME}={format_urls(DEFAULT_PEER_URLS)}"

DEFAULT_TOKEN = "etcd-cluster"  # noqa: S105 - no secret
_CLIENT = "discovery-config.client."


class ClusterOptions(Options):
    """The options of bootstrap, elections and membership changes."""

    initial_advertise_peer_urls: Urls = option(
        DEFAULT_PEER_URLS, URLS, "Peer URLs to advertise to the other members."
    )
    advertise_client_urls: Urls = option(
        DEFAULT_CLIENT_URLS,
        URLS,
        "Client URLs to advertise to clients. Must be given together with --listen-client-urls.",
    )
    initial_cluster: str = option(
        DEFAULT_INITIAL_CLUSTER,
        TEXT,
        "Members of a new cluster as name=peer-url,name=peer-url.",
    )
    initial_cluster_state: str = option(
        "new", choice("new", "existing"), "Form a new cluster, or join an existing one."
    )
    initial_cluster_token: str = option(
        DEFAULT_TOKEN, TEXT, "Token that distinguishes clusters with the same addresses."
    )
    join: Strings = option(
        (),
        LIST,
        "Seed addresses of other members: peer or client addresses, a DNS name with several "
        "addresses, or an SRV name (_service._tcp.domain). A member with data uses them to find "
        "peers that have moved.",
    )
    bootstrap_expect: Int = option(
        0,
        INT,
        "Number of empty members that bootstrap the cluster together if --join finds no running "
        "cluster. Ignored once there is data.",
    )
    stabilization_time: Seconds = option(
        10.0,
        DURATION,
        "How long a member that joined by --join must be healthy before it is promoted to voter.",
    )
    on_damage: str = option(
        "stop",
        choice("stop", "rejoin"),
        "What a member with corrupt data does: stop, or move the data aside and rejoin through "
        "--join.",
    )
    leave_on_stop: Bool = option(
        False, BOOL, "Leave the cluster at SIGTERM, for machines that do not come back."
    )
    remove_dead_after: Seconds = option(
        0.0,
        DURATION,
        "Remove members that were not seen for this long, one at a time; 0 means never.",
    )
    min_members: Int = option(3, INT, "Dead members are not removed below this number of voters.")
    leader_priority: Int = option(
        1,
        INT,
        "Leadership moves to a healthy member with a higher priority; with 0, a member leads only "
        "as a last resort.",
    )
    strict_reconfig_check: Bool = option(
        True, BOOL, "Reject membership changes that would lose quorum."
    )
    pre_vote: Bool = option(True, BOOL, "Check for a quorum before starting an election.")
    max_learners: Int = option(1, INT, "Maximum number of learners in the cluster.")
    hold_level: Bool = option(
        False,
        BOOL,
        "Hold the cluster's feature level, so that an upgrade can be rolled back.",
    )
    force_new_cluster: Bool = option(
        False,
        BOOL,
        "Restart as a single-member cluster from the local data. Ignored if the last start also "
        "had this flag.",
    )


class DiscoveryOptions(Options):
    """The options for finding the other members through a service instead of --initial-cluster."""

    discovery: str = option(
        "", TEXT, "URL of a discovery token: a directory in a v2 API, or one of a public service."
    )
    discovery_fallback: str = option(
        "proxy",
        choice("exit", "proxy"),
        "What to do when the cluster of --discovery is full: exit, or forward to its members.",
    )
    discovery_proxy: str = option("", TEXT, "HTTP proxy for --discovery.")
    discovery_service: Bool = option(
        False,
        BOOL,
        "Act as a discovery service for other clusters; serves no other API without --enable-v2.",
    )
    discovery_srv: str = option("", TEXT, "DNS domain whose SRV records name the members.")
    discovery_srv_name: str = option("", TEXT, "Suffix of the SRV service name.")
    discovery_token: str = option("", TEXT, "Token of v3 discovery.", file="discovery-config.token")
    discovery_endpoints: Strings = option(
        (), LIST, "Addresses of the v3 discovery service.", file=_CLIENT + "endpoints"
    )
    discovery_dial_timeout: Seconds = option(
        2.0, DURATION, "Connection timeout for v3 discovery.", file=_CLIENT + "dial-timeout"
    )
    discovery_request_timeout: Seconds = option(
        5.0, DURATION, "Request timeout for v3 discovery.", file=_CLIENT + "request-timeout"
    )
    discovery_keepalive_time: Seconds = option(
        2.0, DURATION, "Time between pings to v3 discovery.", file=_CLIENT + "keepalive-time"
    )
    discovery_keepalive_timeout: Seconds = option(
        6.0, DURATION, "Ping timeout for v3 discovery.", file=_CLIENT + "keepalive-timeout"
    )
    discovery_insecure_transport: Bool = option(
        True, BOOL, "Talk to v3 discovery without TLS.", file=_CLIENT + "secure.insecure-transport"
    )
    discovery_insecure_skip_tls_verify: Bool = option(
        False,
        BOOL,
        "Do not verify the certificate of v3 discovery.",
        file=_CLIENT + "secure.insecure-skip-tls-verify",
    )
    discovery_cert: FilePath = option(
        "", PATH, "Client certificate for v3 discovery.", file=_CLIENT + "secure.cert"
    )
    discovery_key: FilePath = option(
        "", PATH, "Key of --discovery-cert.", file=_CLIENT + "secure.key"
    )
    discovery_cacert: FilePath = option(
        "", PATH, "CA bundle for v3 discovery.", file=_CLIENT + "secure.cacert"
    )
    discovery_user: str = option(
        "", TEXT, "User name at v3 discovery.", file=_CLIENT + "auth.username"
    )
    discovery_password: str = option(
        "", TEXT, "Password at v3 discovery.", file=_CLIENT + "auth.password"
    )
