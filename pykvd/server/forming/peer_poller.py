"""Exchanges reports between a member with data and the processes at its peers' addresses.

The member polls the addresses of --join, the other members while it lacks one of them or a leader,
and while it has always been alone those of --initial-cluster. Its requests tell members without
data that the cluster exists and where; the responses tell it where others have moved.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.cluster.autopilot import relations
from pykvd.cluster.autopilot.contacts import Contacts
from pykvd.cluster.autopilot.reports import InitialData, MemberState, PeerReports
from pykvd.common.cycles import no_callback
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.server.forming.addresses import advertised
from pykvd.server.forming.bootstrap import ASKING_TIMEOUT
from pykvd.store.datadir.known_cluster import KnownCopies

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.cluster.discovery.survey import Survey
    from pykvd.cluster.node.event_log import EventLog
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.config import Config
    from pykvd.net.tls import TlsClient
    from pykvd.raft import RawNode
    from pykvd.store.datadir.committer import Committer

#: Seconds between two rounds of polling the peers. With a round's timeout, this must stay below
#: `startup_policy.LISTEN`, the time for which a starting member waits to be polled by a running
#: cluster.
INTERVAL = 1.0
#: Seconds between rounds of polling while all addresses of --join are connected members.
CALM_INTERVAL = 10.0
#: A forced cluster counts as a copy after so many rounds of polling in which it was heard, but did
#: not respond at a recorded URL. Unlike seconds, rounds do not pass during a freeze. They outlast
#: `contacts.APART_SECONDS`, or the last call of a survivor that has since stopped would be enough.
CONFIRMING_ROUNDS = 13

ANOTHER_CLUSTER = "the other members belong to another cluster"
#: For so many rounds of polling a removed member waits for a report that lists its removal.
WITNESS_ROUNDS = 5

_log = get_logger("bootstrap")


class PeerPoller:
    """Collects the reports on which `SplitBrainGuard` decides, and responds with this member's.

    Create it before the member serves its peers. `is_fresh` says that the member had no data until
    now.
    """

    def __init__(
        self,
        local: LocalMember,
        peers: Peers,
        config: Config,
        tls: TlsClient | None,
        *,
        raft: RawNode,
        committer: Committer,
        event_log: EventLog,
        is_fresh: bool,
        has_keys: Callable[[], bool],
        initial_data: InitialData | None,
    ) -> None:
        self._local = local
        self._peers = peers
        self._config = config
        self._tls = tls
        self._raft = raft
        self._committer = committer
        self._event_log = event_log
        event_log.listing_flag = "--join" if config.join else "--initial-cluster"
        self.is_fresh = is_fresh
        self._has_keys = has_keys
        self._initial_data = initial_data
        #: Called when a member with data has sent its report in a call of its own.
        self.on_call: Callable[[], None] = no_callback
        #: Whether a round of polling has ended.
        self.has_asked = False
        self._repeats = Repeats()
        self._now = asyncio.get_running_loop().time
        self._asked_at = self._now()
        self._survey: Survey | None = None
        self._contacts = Contacts()
        self._copies = KnownCopies(local.directory)
        # By identity, for how many rounds in a row a forced cluster has not responded in place.
        self._unconfirmed_rounds: dict[str, int] = {}
        recorded = local.membership.members.get(local.member_id)
        here = set(advertised(config))
        self._has_moved = bool(here and recorded and here.isdisjoint(recorded.peer_urls))
        # The commit index at the start. --force-new-cluster has only taken effect once the log is
        # applied up to this index.
        self._first_commit = self._raft.status().commit
        self._at_start = self._present()
        peers.serve("meet", self._serve)

    @property
    def is_replaying(self) -> bool:
        """Whether the member has yet to apply entries that were committed before its start."""
        return self._committer.index < self._first_commit

    @property
    def has_others_to_ask(self) -> bool:
        """Whether the member's flags or its list of members name another member."""
        return bool(self._config.join or self._recorded_urls() or self._unmet_urls())

    def reports(self, seconds: float = 0.0) -> PeerReports:
        """Return the reports of other processes, noting the `seconds` spent on collecting them."""
        return self._contacts.reports(seconds)

    async def ask_if_due(self) -> None:
        """Drop the peers' outdated status reports, and ask again if due; call every `INTERVAL`."""
        self._contacts.expire(self._now())
        if not (self._local.leader and self.has_asked) or self._is_due():
            await self.ask()

    async def was_displaced(self) -> bool:
        """Ask whether this removed member was replaced by another, or expelled by force."""
        for _ in range(WITNESS_ROUNDS):
            await self.ask()
            own = self.own_state()
            witnesses = [e for _, e in self.reports().states if own.member_id in e.removed]
            if witnesses:
                return relations.is_displaced(own, self._config.name, witnesses)
            await asyncio.sleep(INTERVAL)
        return False

    def _is_due(self) -> bool:
        """Return whether a member that has a leader should poll its peers again."""
        has_neighbour = self._contacts.has_others or self._event_log.calling_clusters
        if has_neighbour or self._unmet_urls() or self._absent_urls():
            return True
        if not (self._config.join and self._survey and self._peers.network):
            return False
        members = self._local.membership.members.keys()
        connected = map(self._peers.connected_since, members - {self._local.member_id})
        responses = (self._contacts.responses[url] for url in self._survey.listed)
        return (
            self._now() - self._asked_at >= CALM_INTERVAL
            or any(since is None or since > self._asked_at for since in connected)
            or not all(
                isinstance(each, MemberState) and each.member_id in members for each in responses
            )
        )

    def _recorded_urls(self) -> list[str]:
        others = (
            each for each in self._local.membership.in_order() if each.id != self._local.member_id
        )
        return [url for each in others for url in each.peer_urls]

    def _absent_urls(self) -> list[str]:
        """Return the peer URLs of the members to which this member has no connection.

        They are worth polling, since one may have formed its own cluster by --force-new-cluster.
        """
        others = (e for e in self._local.membership.in_order() if e.id != self._local.member_id)
        absent = (each for each in others if self._peers.connected_since(each.id) is None)
        return [url for each in absent for url in each.peer_urls]

    def initial_urls(self) -> list[str]:
        """Return the other members' URLs in --initial-cluster, which a restored store may lack."""
        named = self._config.initial_members
        if self.is_fresh or len(named) < 2:
            return []
        return [str(url) for name in named.keys() - {self._config.name} for url in named[name]]

    def _unmet_urls(self) -> list[str]:
        """Return the others' URLs in --initial-cluster, if this member has always been alone.

        Those members may have formed a cluster without it.
        """
        membership = self._local.membership
        return [] if len(membership.members) != 1 or membership.removed else self.initial_urls()

    def _further_urls(self, more_urls: Sequence[str]) -> list[str]:
        """Return the URLs to poll in addition to those of --join."""
        if self._local.leader:
            return self._absent_urls() or self._unmet_urls()
        urls = [*self._recorded_urls(), *more_urls, *self._unmet_urls()]
        if (urls or self._config.join) and self._local.identity:
            urls += self._contacts.twin_urls(self.own_state())
        return urls

    async def ask(self, more_urls: Sequence[str] = ()) -> None:
        """Poll the peers, and `more_urls` while the member has no leader."""
        self._asked_at = self._now()
        further = self._further_urls(more_urls)
        if not (self._config.join or further or self._survey or self._contacts.has_others):
            self.has_asked = True
            return
        # Imported late, so that a lone member starts without it.
        from pykvd.cluster.discovery.survey import TIMEOUT, Survey  # noqa: PLC0415

        timeout = TIMEOUT if self._config.join else ASKING_TIMEOUT
        self._survey = self._survey or Survey(self._config, self._tls, self._respond, timeout)
        earlier = self._contacts.reports().others
        self._contacts.responses = await self._survey.ask_all(self.own_state(), further)
        self.has_asked = True
        own = self.own_state()
        reports = PeerReports(self._contacts.responses)
        for other in reports.responding:
            self._note(own, other)
        # To detect two servers that run on copies of one member's data, compare the responses only
        # with the calls from before this round, which a freeze may have interrupted. Otherwise a
        # member that was forced after its response would be taken for a copy of itself.
        self._note_copies(own, reports._replace(others=earlier))
        self._report(self._survey)
        if not self._config.join and (self._unmet_urls() or not own.has_data):
            self._advise(relations.cluster_in_place(own, reports))

    def _note_copies(self, own: MemberState, reports: PeerReports) -> None:
        """Record the copies that a round of polling has shown."""
        self._unconfirmed_rounds = {
            identity: self._unconfirmed_rounds.get(identity, 0) + 1
            for identity in relations.unconfirmed_successors(own, reports)
        }
        rounds = self._unconfirmed_rounds.items()
        disproved = {identity for identity, count in rounds if count >= CONFIRMING_ROUNDS}
        with suppress(OSError):
            self._copies.note(relations.copies(own, reports) | disproved)

    def _report(self, survey: Survey) -> None:
        """Tell the log, /health and the metrics of other clusters."""
        own = self.own_state()
        log = self._event_log
        listed = self._contacts.other_clusters(own, [*survey.listed, *self._unmet_urls()])
        calling = (e for e in self._contacts.calling_copies(own) if e not in listed.values())
        log.other_clusters = list(listed)
        log.joinable = [url for url, each in listed.items() if relations.is_joinable(own, each)]
        log.calling_clusters = sorted({url for each in calling for url in each.urls} - set(listed))
        log.unanswered = dict(survey.reasons)

    def _advise(self, other: MemberState | None) -> None:
        """Log how to join another cluster that was found at this member's peer addresses."""
        if other and self._repeats.wants(cluster := f"{other.cluster_id:x}"):
            from pykvd.server.forming.advice import beside_cluster  # noqa: PLC0415

            fields = beside_cluster(self._config, other, has_keys=self._has_keys())
            _log.warn(ANOTHER_CLUSTER, remote_cluster_id=cluster, **fields)

    def _note(self, own: MemberState, other: MemberState) -> None:
        is_ours = self._contacts.note(own, other, self._now())
        if is_ours and self._peers.network:
            for member_id, urls in other.addresses:
                # Include the URLs that the member itself has reported, since it knows best where it
                # is.
                said = self._contacts.urls_of(member_id)
                self._peers.network.hint(member_id, sorted({*urls, *said}))

    async def _serve(self, request: bytes) -> bytes:
        """Serve another member's `Meet` call: note its state, and respond with this member's."""
        from pykvd.cluster.discovery.survey import caller_of  # noqa: PLC0415

        try:
            hello = json.loads(request)
            if hello["kind"] != "hello":
                # The other kinds are the steps of a bootstrap, among members without data.
                raise RpcError(Code.UNIMPLEMENTED, "this member has data")
            caller = caller_of(hello)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"peer: malformed request: {error}") from None
        if caller:
            self._note(self.own_state(), caller.state)
            self.on_call()
        return self._respond(request)

    def _respond(self, _request: bytes) -> bytes:
        from pykvd.cluster.discovery.survey import as_json  # noqa: PLC0415

        return json.dumps(as_json(self.own_state())).encode()

    def own_state(self) -> MemberState:
        """Return this member's report."""
        # While the log is replayed, tell peers this member's state from before the replay.
        # Otherwise they would take the half-applied removals of --force-new-cluster for changes
        # that the old cluster has committed.
        return self._at_start if self.is_replaying else self._present()

    def _present(self) -> MemberState:
        members = self._local.membership.members
        addresses = {each: urls for each in members if (urls := self._contacts.urls_of(each))}
        addresses[self._local.member_id] = advertised(self._config)
        return MemberState(
            cluster_id=self._local.cluster_id,
            members=tuple(self._local.membership.in_order()),
            addresses=tuple(addresses.items()),
            member_id=self._local.member_id,
            identity=self._local.identity,
            former=self._local.former,
            removed=frozenset(self._local.membership.removed),
            applied=self._raft.log_state().applied,
            leader=self._local.leader,
            token=self._config.initial_cluster_token,
            nonce=self._local.first_number,
            has_moved=self._has_moved,
            has_served=bool(self._local.leader_changes),
            copies=self._copies.identities,
            initial_data=self._initial_data,
        )
