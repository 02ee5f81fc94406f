"""What a member starts from: a cluster that it bootstraps or joins, or its own data."""

from __future__ import annotations

from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot import startup_policy
from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.cluster.autopilot.reports import MemberState, PeerReports
from pykvd.common.corruption import DamagedError
from pykvd.common.files import layout
from pykvd.common.logs import get_logger
from pykvd.config.urls import URL
from pykvd.server.forming.etcd_directory import conversion_advice
from pykvd.server.forming.initial_cluster import (
    BootstrapError,
    check_named,
    new_cluster,
    sorted_texts,
)
from pykvd.server.forming.peer_urls import same_listeners
from pykvd.server.forming.rejoining import removal_files, was_set_aside
from pykvd.server.forming.resolving import resolve
from pykvd.store.datadir.directory import Directory, State, record_leaving
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.datadir.known_cluster import DiscoveryReceipt, KnownCluster
from pykvd.store.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager

    from pykvd.config import Config
    from pykvd.net.tls import TlsClient
    from pykvd.net.transport import StreamHandler, UnaryHandler

    Answering = Callable[
        [Mapping[str, UnaryHandler], Mapping[str, StreamHandler]], AbstractAsyncContextManager[None]
    ]

#: The timeout, in seconds, for a joining member to get the member list from its peers.
JOIN_TIMEOUT = 10.0
#: Seconds that a member without --join waits for its peers to respond.
ASKING_TIMEOUT = 1.0


#: Logged if a discovery option is set although there is data.
IGNORED = "discovery token is ignored since cluster already initialized; valid logs are found"

_log = get_logger("bootstrap")


class FullClusterError(BootstrapError):
    """The cluster of a discovery token is full; the error has its members' peer URLs."""

    def __init__(self, peer_urls: Sequence[str]) -> None:
        super().__init__("failed to join discovery cluster (discovery: cluster is full)")
        self.peer_urls = peer_urls


class ForgottenError(BootstrapError, DamagedError):
    """The cluster has seen this member run, but now its directory is empty or an old copy.

    Its votes and acknowledgements are lost, so it must not take part under its old id.
    """

    def __init__(self, stop: startup_policy.Stop) -> None:
        text = f"member {stop.member.id:x} {stop.cause.value}"
        super().__init__(f"{text} (according to {stop.witness.describe()})")
        self.cause = stop.cause
        self.member = stop.member
        self.witness = stop.witness


class MismatchError(BootstrapError):
    """--initial-cluster differs from the `members` of the cluster to join."""

    def __init__(self, text: str, members: Sequence[Member]) -> None:
        super().__init__(text)
        self.members = members


def refusal_of(stop: startup_policy.Stop, memory: KnownCluster) -> BootstrapError:
    """Build the error for a member that may not start, and try to record the reason on disk."""
    if stop.cause is startup_policy.StopCause.REMEMBERED:
        return BootstrapError(memory.refusal())
    names = ", ".join(each.name for each in stop.witness.members if each.started)
    with suppress(OSError):
        memory.note(f"the cluster has gone on with {names or 'other members'}")
        if stop.cause is startup_policy.StopCause.CLONE:
            # This server runs on a copy of another member's data. Mark its directory as having left
            # the cluster; otherwise it would rejoin once the original member is removed.
            record_leaving(memory.path.parent)
    return ForgottenError(stop)


def directory_of(config: Config) -> Directory:
    """Return the paths of the member's files, from --data-dir and --wal-dir."""
    return Directory.of(Path(config.data_dir), Path(config.wal_dir) if config.wal_dir else None)


def has_data(config: Config) -> bool:
    """Return whether the data directory has a member's log or store, intact or corrupt."""
    return directory_of(config).examine().state is not State.EMPTY


async def bootstrap_member(
    config: Config,
    tls: TlsClient | None = None,
    answering: Answering | None = None,
    on_wait: Callable[[str], None] = lambda _: None,
    member: Path | None = None,
    check_founding: Callable[[set[int]], Awaitable[None]] | None = None,
) -> Bootstrap | None:
    """Decide which cluster a member without data founds or joins; returns None if it has data.

    `answering` is a context that serves calls on the peer port, which --join needs; `on_wait` is
    called with what the join is waiting for; `member` is the held path of that directory.
    Before several members of --join found a cluster, `check_founding` gets the IDs that a cluster
    of theirs may have had, and may raise.

    Raises BootstrapError, or RpcError if the cluster to join does not respond.
    """
    member = member or directory_of(config).member
    if advice := conversion_advice(config):
        raise BootstrapError(advice)
    if has_data(config):
        (member / layout.FOUNDERS).unlink(missing_ok=True)
        if config.discovery_endpoints or config.discovery:
            _log.warn(IGNORED, wal_dir=directory_of(config).wal)
        return None
    if config.force_new_cluster and config.join:
        raise BootstrapError(
            f"--force-new-cluster needs the data of a member, and {config.data_dir} has none: use "
            "it on a member that has data, and start this one without it"
        )
    if config.join:
        assert answering
        return await _join_or_bootstrap(config, tls, answering, on_wait, member, check_founding)
    initial = await _initial(config, DiscoveryReceipt(member))
    named = initial.named
    own = named.get(config.name, ())
    addresses: Mapping[str, frozenset[str]] = {}
    if own and not same_listeners(own, initial.advertised, addresses):
        addresses = await resolve([*own, *initial.advertised])
    check_named(config.name, named, initial.advertised, addresses)
    if config.initial_cluster_state == "existing":
        return await _join(config, named, tls)
    bootstrap = new_cluster(config.name, named, initial.token)
    memory = KnownCluster(member)
    decision = await ask_others(bootstrap, tls, memory.refusal())
    if isinstance(decision, startup_policy.Stop):
        raise refusal_of(decision, memory)
    return bootstrap


async def _join_or_bootstrap(
    config: Config,
    tls: TlsClient | None,
    answering: Answering,
    on_wait: Callable[[str], None],
    member: Path,
    check_founding: Callable[[set[int]], Awaitable[None]] | None,
) -> Bootstrap:
    """Join the cluster that --join leads to, or bootstrap one with others."""
    from pykvd.cluster.discovery.acceptor import BootstrapAcceptor  # noqa: PLC0415
    from pykvd.cluster.discovery.join_loop import JoinLoop  # noqa: PLC0415
    from pykvd.cluster.peer import wire  # noqa: PLC0415

    own = BootstrapMember(config.name, sorted_texts(config.initial_advertise_peer_urls))
    acceptor = BootstrapAcceptor(
        own, config.initial_cluster_token, member / layout.FOUNDERS, config.join
    )
    if was_set_aside(config):
        acceptor.known_cluster.note("it was a member, and has set its data aside")
    for removal_file in removal_files(member.parent):
        acceptor.removed_from = removal_file.read_text(errors="replace")

    async def before_founding(candidates: Sequence[BootstrapMember]) -> None:
        if check_founding and config.bootstrap_expect > 1:
            ids = [member_id(each.urls, config.initial_cluster_token) for each in candidates]
            # With more candidates than --bootstrap-expect, others may have been first last time.
            await check_founding(set(map(cluster_id, combinations(ids, config.bootstrap_expect))))

    async with answering({wire.MEET: acceptor.serve}, {wire.STREAM: acceptor.refuse_stream}):
        outcome = await JoinLoop(config, acceptor, tls, on_wait, before_founding).run()
    if isinstance(outcome, startup_policy.Bootstrapped):
        named = {
            each.name: [URL.parse(url) for url in each.urls] for each in outcome.initial_members
        }
        bootstrap = new_cluster(config.name, named, config.initial_cluster_token)
        # Since voting to found a cluster, this member may have recorded that its peers already run
        # one, which would forbid founding another. Drop that record: it is about the very cluster
        # that they are founding together.
        acceptor.known_cluster.forget()
        identity = bootstrap.identity._replace(cluster_id=outcome.cluster_id)
        return bootstrap._replace(identity=identity)
    members = [Member.decode(data) for data in outcome.members]
    return Bootstrap(Identity(outcome.member_id, outcome.cluster_id), members, joining=True)


async def ask_others(
    bootstrap: Bootstrap, tls: TlsClient | None, remembered: str = ""
) -> startup_policy.Decision:
    """Ask all other members whether this member has run before, and decide how to start.

    All are asked, once, because a single member may lag behind.
    """
    number, identity = bootstrap.identity
    own = MemberState(identity, tuple(bootstrap.members), member_id=number)
    reports = PeerReports({})
    if urls := [url for each in own.members if each.id != number for url in each.peer_urls]:
        # Imported late, so that a member without peers starts sooner.
        from pykvd.cluster.discovery.survey import Survey  # noqa: PLC0415

        reports = PeerReports(await Survey(None, tls, timeout=ASKING_TIMEOUT).ask_all(None, urls))
    return startup_policy.decide(
        startup_policy.Data(own, is_blank=True, remembered=remembered), reports
    )


class _Initial(NamedTuple):
    """The initial members of a cluster, from the flags or from discovery.

    `advertised` are the URLs under which this member must be listed.
    """

    named: Mapping[str, Sequence[URL]]
    advertised: Sequence[URL]
    token: str


async def _initial(config: Config, receipt: DiscoveryReceipt) -> _Initial:
    """Return the initial members, from the flags or from discovery. Raises BootstrapError."""
    own = config.initial_advertise_peer_urls
    token = config.initial_cluster_token
    if not config.discovers:
        return _Initial(config.initial_members or {config.name: own}, own, token)
    # Imported late, because few members use discovery.
    from pykvd.cluster.discovery.errors import DiscoveryError, FullError  # noqa: PLC0415

    try:
        if config.discovery_srv:
            from pykvd.cluster.discovery.domain import find_members  # noqa: PLC0415

            found = await find_members(config)
            listed = [found.advertised.get(url, url) for url in own]
            return _Initial(found.by_name, listed, token)
        asked = config.discovery or config.discovery_endpoints
        if asked and config.initial_cluster_state == "existing":
            raise BootstrapError(
                "discovery URL should not be set when joining existing initial cluster"
            )
        if config.discovery:
            from pykvd.cluster.discovery import tokens  # noqa: PLC0415

            return _Initial(await tokens.join(config, receipt), own, config.discovery)
        if config.discovery_endpoints:
            from pykvd.cluster.discovery.service import join  # noqa: PLC0415

            return _Initial(await join(config, receipt), own, config.discovery_token)
    except FullError as error:
        raise FullClusterError(error.peer_urls) from None
    except DiscoveryError as error:
        raise BootstrapError(str(error)) from None
    # No members can be discovered: --discovery-srv-name is given without a domain to look it up in.
    return _Initial({}, own, token)


async def _join(
    config: Config, named: Mapping[str, Sequence[URL]], tls: TlsClient | None
) -> Bootstrap:
    """Ask the other members for the member list, and find this member in it."""
    others = [str(url) for name, urls in named.items() if name != config.name for url in urls]
    if not others:
        raise BootstrapError("--initial-cluster lists no other member to join")
    from pykvd.cluster.peer import fetch_members  # noqa: PLC0415

    identity, encoded = await fetch_members(others, JOIN_TIMEOUT, tls=tls)
    existing = [Member.decode(data) for data in encoded]
    try:
        members = match_members(named, existing, {})
    except BootstrapError:
        urls = [url for each in named.values() for url in each]
        urls += [url for member in existing for url in map(URL.parse, member.peer_urls)]
        members = match_members(named, existing, await resolve(urls))
    bootstrap = Bootstrap(
        Identity(members[config.name].id, identity), list(members.values()), joining=True
    )
    decision = await ask_others(bootstrap, tls)
    # Refuse to join without data only if a peer has seen this member run before. A peer that does
    # not list this member at all is no reason: it may not have applied the member's addition yet.
    if (
        isinstance(decision, startup_policy.Stop)
        and decision.cause is startup_policy.StopCause.FORGOTTEN
    ):
        raise ForgottenError(decision)
    return bootstrap


def match_members(
    named: Mapping[str, Sequence[URL]],
    existing: Sequence[Member],
    addresses: Mapping[str, frozenset[str]],
) -> dict[str, Member]:
    """Match the cluster's members to the names in --initial-cluster, by their peer URLs.

    Raises BootstrapError with etcd's text if they are not the same members.
    """
    if len(named) != len(existing):
        raise MismatchError(
            "error validating peerURLs: member count is unequal "
            f"({len(named)} named in --initial-cluster, {len(existing)} in the cluster)",
            existing,
        )
    left = {member: [URL.parse(url) for url in member.peer_urls] for member in existing}
    matched = {}
    for name, urls in named.items():
        member = next(
            (each for each, at in left.items() if same_listeners(at, urls, addresses)), None
        )
        if member is None:
            raise MismatchError(
                "error validating peerURLs: PeerURLs: no match found for existing member "
                f"({name}={','.join(sorted_texts(urls))})",
                existing,
            )
        del left[member]
        matched[name] = member._replace(peer_urls=sorted_texts(urls))
    return matched
