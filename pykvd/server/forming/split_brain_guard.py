"""Applies `startup_policy` to a member with data: before it votes or leads, and while it runs.

The member polls the addresses of --join, the other members while it lacks one of them or a leader,
and while it has always been alone those of --initial-cluster. Its requests tell members without
data that the cluster exists and where; the responses tell it where others have moved.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot import relations, startup_policy
from pykvd.cluster.autopilot.absences import Absences
from pykvd.cluster.autopilot.contacts import Contacts
from pykvd.cluster.autopilot.reports import InitialData, MemberState, PeerReports
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.files import durable, layout
from pykvd.common.hints import hint_field
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.timer_coalescing import on_beat, sleep_on_beat
from pykvd.server.forming.addresses import advertised
from pykvd.server.forming.bootstrap import ASKING_TIMEOUT, refusal_of
from pykvd.store.datadir.known_cluster import KnownCluster, KnownCopies, OldCopy
from pykvd.store.datadir.storage import BOOTSTRAP_ENTRY

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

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
# The fewest seconds between rounds of polling before a member's first vote.
BLANK_INTERVAL = 0.05
#: Seconds between two decisions of a member that may not campaign yet.
ABSTAINING_INTERVAL = 0.05
#: Longest time, in seconds, between two log lines about members that do not respond.
SILENCE_MAX = 600.0
#: A member started with --force-new-cluster may find a majority of its old cluster still running.
#: For this many seconds it then tells those members to stop; they poll it every `INTERVAL`. If they
#: notice the new cluster only later, and have acknowledged writes meanwhile, they keep running.
EXPELLING_SECONDS = 15.0
#: A forced cluster counts as a copy after so many rounds of polling in which it was heard, but did
#: not respond at a recorded URL. Unlike seconds, rounds do not pass during a freeze. They outlast
#: `contacts.APART_SECONDS`, or the last call of a survivor that has since stopped would be enough.
CONFIRMING_ROUNDS = 13

ANOTHER_CLUSTER = "the other members belong to another cluster"
_ASKING = "asking the other members"

_log = get_logger("bootstrap")


class Controls(NamedTuple):
    """The actions by which the split-brain guard makes its member campaign, leave or fail."""

    campaign: Callable[[], None]
    process: Callable[[], None]
    """Sends what Raft has ready."""
    leave: Callable[[], None]
    fail: Callable[[BaseException], None]
    replace_identity: Callable[[], Awaitable[None]]


class SplitBrainGuard:
    """Stops this member if its peers show that it was removed, cloned or rolled back.

    It also keeps the member from campaigning until it has asked them. Create it before the member
    serves its peers. `is_fresh` says that the member had no data until now. `client_writes` returns
    a count that grows with the writes of clients.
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
        controls: Controls,
        is_fresh: bool,
        has_keys: Callable[[], bool],
        client_writes: Callable[[], int],
        initial_data: InitialData | None,
    ) -> None:
        self._local = local
        self._peers = peers
        self._raft = raft
        self._committer = committer
        self._event_log = event_log
        event_log.listing_flag = "--join" if config.join else "--initial-cluster"
        self._controls = controls
        self._config = config
        self._tls = tls
        self._is_fresh = is_fresh
        self._has_keys = has_keys
        self._client_writes = client_writes
        self._initial_data = initial_data
        self._repeats = Repeats()
        self._now = asyncio.get_running_loop().time
        self._begun = self._now()
        self._survey: Survey | None = None
        self._task: asyncio.Task[None] | None = None
        self._noting: asyncio.Task[None] | None = None
        self._splitting: asyncio.Task[None] | None = None
        self._has_asked = False
        self._absences = Absences(local.config.request_timeout)
        self._expels_until = -inf
        self._contacts = Contacts()
        self._copies = KnownCopies(local.directory)
        # By identity, for how many rounds in a row a forced cluster has not responded in place.
        self._unconfirmed_rounds: dict[str, int] = {}
        recorded = local.membership.members.get(local.member_id)
        here = set(advertised(config))
        self._has_moved = bool(here and recorded and here.isdisjoint(recorded.peer_urls))
        self._is_blank = self._raft.log_state().last == BOOTSTRAP_ENTRY
        # The commit index at the start. --force-new-cluster has only taken effect once the log is
        # applied up to this index.
        self._first_commit = self._raft.status().commit
        self._old_copy = OldCopy(local.directory)
        if config.force_new_cluster:
            self._old_copy.forget()
            (local.directory / layout.RESTORED_ALONE).unlink(missing_ok=True)
        self._was_restored_alone = (local.directory / layout.RESTORED_ALONE).exists()
        self._memory = KnownCluster(local.directory) if self._is_blank else self._old_copy
        self._remembered = self._memory.refusal()
        self._at_start = self._present()
        peers.serve("meet", self._serve)

    async def has_lost_others(self, logged_urls: Sequence[str]) -> bool:
        """Return whether there are other members and all are gone; call before `confirm`."""
        urls = {*logged_urls, *self._recorded_urls()}
        if not urls:
            return False
        # Wait a while: members that restart together do not listen at the same moment.
        timeout = self._local.config.request_timeout
        text = "forcing a new cluster unless another member answers or is unreachable"
        _log.warn(text, within=f"{timeout:g}s")
        deadline = self._now() + timeout
        own = self._own_state()
        while True:
            await self._ask(logged_urls)
            # Do not count this as the first poll of the peers, so that `start` still waits for
            # fresh responses before it allows a campaign.
            self._has_asked = False
            reports = self._contacts.reports().states
            if any(relations.would_expel(own, each) for _, each in reports):
                return False
            if not all(self._is_gone(own, url) for url in urls):
                return False
            if self._now() >= deadline:
                return True
            await asyncio.sleep(INTERVAL)

    def _is_gone(self, own: MemberState, url: str) -> bool:
        """Return whether the last poll proves that no member with this cluster's data is at `url`.

        Silence proves nothing: this machine's network may be down, while a majority serves.
        """
        response = self._contacts.responses.get(url)
        if isinstance(response, MemberState):
            return not response.has_data or relations.is_another_cluster(own, response)
        is_newcomer = response is not None
        return is_newcomer or bool(self._survey and url in self._survey.refused)

    async def confirm(self) -> None:
        """Wait until the member may vote. Raises ForgottenError, BootstrapError, RpcError."""
        if self._config.force_new_cluster and self._recorded_urls():
            await self._poll_for_majority()
        self._begun = self._now()
        silence = 1.0
        while self._is_blank or self._remembered:
            await self._ask(self._initial_urls())
            decision = self._decide()
            self._event_log.abstaining = ""
            if isinstance(decision, startup_policy.Stop):
                raise self._end(decision) or Failure.STOPPED.error()
            if not isinstance(decision, startup_policy.Wait):
                self._note_lone_restore()
                self._is_blank = False
                self._memory = self._old_copy
                return
            waited = self._now() - self._begun
            if decision.with_other_data:
                # /health and the error of a start that times out show this reason.
                self._event_log.abstaining = decision.reason
            if decision != startup_policy.LISTENING and waited >= silence:
                self._tell_wait(decision)
                silence = waited + min(waited, SILENCE_MAX)
            await asyncio.sleep(min(max(BLANK_INTERVAL, waited / 10), INTERVAL))

    async def _poll_for_majority(self) -> None:
        """Before forcing a new cluster, check if a majority still runs and must be told to stop."""
        # Imported late, so that a lone member starts without it.
        from pykvd.cluster.discovery.survey import Survey  # noqa: PLC0415

        # Poll the peers anonymously. If this server runs on a copy of a member's data, its identity
        # would make them take it for that member at a new address. They would connect to it, and
        # then be told that its forced new cluster has removed them.
        survey = Survey(None, self._tls, timeout=ASKING_TIMEOUT)
        reports = PeerReports(await survey.ask_all(None, self._recorded_urls()))
        if relations.has_majority_responded(self._own_state(), reports):
            self._expels_until = self._now() + EXPELLING_SECONDS

    def _tell_wait(self, wait: startup_policy.Wait) -> None:
        """Log why this member does not vote yet."""
        if wait.with_other_data:
            from pykvd.server.forming.advice import beside_other_data  # noqa: PLC0415

            way_out = beside_other_data(self._config, self._own_state(), wait.with_other_data)
            _log.error(wait.reason, way_out=way_out)
        elif self._survey:
            silent = [f"{url}: {text}" for url, text in self._survey.reasons.items()]
            _log.warn(wait.reason, no_answer=silent, **hint_field("\n".join(silent)))

    def _is_lone_restore(self) -> bool:
        is_restored = self._is_blank and not (self._is_fresh or self._config.force_new_cluster)
        return is_restored and self._local.alone and bool(self._config.join or self._initial_urls())

    def _note_lone_restore(self) -> None:
        """Record on disk if this member was restored as a one-member cluster, though given peers.

        Its old cluster may only be down, and its first log entry ends all signs of the restore.
        """
        if self._is_lone_restore():
            durable.write_file(self._local.directory / layout.RESTORED_ALONE, b"")
            self._was_restored_alone = True

    def start(self) -> None:
        """Start polling the peers, and forbid campaigns until their responses show that it is safe.

        Call it before the node starts.
        """
        if self._peers.network:
            has_others = self._config.join or self._recorded_urls() or self._unmet_urls()
            if not self._has_asked and has_others:
                self._abstain(_ASKING)
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._noting = asyncio.get_running_loop().create_task(self._note_absences())

    def stop(self) -> None:
        """Stop polling the other members."""
        for task in filter(None, (self._task, self._noting, self._splitting)):
            task.cancel()
        self._task = self._noting = self._splitting = None

    async def _note_absences(self) -> None:
        # This has its own task, because behind a cut link a round of polling may wait long for DNS.
        while True:
            if self._local.leader:
                self._absences.note(self._now(), self._absent_members(), self._client_writes())
            await sleep_on_beat(INTERVAL)

    async def _run(self) -> None:
        asked = self._now()
        while True:
            begun = self._now()
            self._contacts.expire(begun)
            if not (self._local.leader and self._has_asked) or self._is_due(asked):
                asked = begun
                await self._ask()
            self._follow_rule()
            await self._pause(begun + on_beat(begun, INTERVAL))

    async def _pause(self, until: float) -> None:
        """Wait for the next round of polling, checking meanwhile if the member may campaign."""
        while self._event_log.abstaining and self._now() + ABSTAINING_INTERVAL < until:
            await asyncio.sleep(ABSTAINING_INTERVAL)
            self._follow_rule()
        await asyncio.sleep(max(0.0, until - self._now()))

    def _is_due(self, asked: float) -> bool:
        """Return whether to poll the peers again, given that the last poll was at time `asked`."""
        has_neighbour = self._contacts.has_others or self._event_log.calling_clusters
        if has_neighbour or self._unmet_urls() or self._absent_members():
            return True
        if not (self._config.join and self._survey and self._peers.network):
            return False
        members = self._local.membership.members.keys()
        connected = map(self._peers.connected_since, members - {self._local.member_id})
        responses = (self._contacts.responses[url] for url in self._survey.listed)
        return (
            self._now() - asked >= CALM_INTERVAL
            or any(since is None or since > asked for since in connected)
            or not all(
                isinstance(each, MemberState) and each.member_id in members for each in responses
            )
        )

    # The following methods poll the other members for their state.

    def _recorded_urls(self) -> list[str]:
        others = (
            each for each in self._local.membership.in_order() if each.id != self._local.member_id
        )
        return [url for each in others for url in each.peer_urls]

    def _absent_members(self) -> list[int]:
        """Return the ids of unconnected members, of which one may have forced a new cluster."""
        others = (each for each in self._local.membership.members if each != self._local.member_id)
        return [each for each in others if self._peers.connected_since(each) is None]

    def _initial_urls(self) -> list[str]:
        """Return the other members' URLs in --initial-cluster, which a restored store may lack."""
        named = self._config.initial_members
        if self._is_fresh or len(named) < 2:
            return []
        return [str(url) for name in named.keys() - {self._config.name} for url in named[name]]

    def _unmet_urls(self) -> list[str]:
        """Return the others' URLs in --initial-cluster, if this member has always been alone.

        Those members may have formed a cluster without it.
        """
        membership = self._local.membership
        return [] if len(membership.members) != 1 or membership.removed else self._initial_urls()

    def _further_urls(self, more_urls: Sequence[str]) -> list[str]:
        """Return the URLs to poll in addition to those of --join."""
        if self._local.leader:
            # Poll the connected members too. If an absent one was forced, they may have the proof
            # that the cluster has served without it, which this member lacks after a restart.
            return self._recorded_urls() if self._absent_members() else self._unmet_urls()
        urls = [*self._recorded_urls(), *more_urls, *self._unmet_urls()]
        if (urls or self._config.join) and self._local.identity:
            urls += self._contacts.twin_urls(self._own_state())
        return urls

    async def _ask(self, more_urls: Sequence[str] = ()) -> None:
        further = self._further_urls(more_urls)
        if not (self._config.join or further or self._survey or self._contacts.has_others):
            self._has_asked = True
            return
        # Imported late, so that a lone member starts without it.
        from pykvd.cluster.discovery.survey import TIMEOUT, Survey  # noqa: PLC0415

        timeout = TIMEOUT if self._config.join else ASKING_TIMEOUT
        self._survey = self._survey or Survey(self._config, self._tls, self._respond, timeout)
        earlier = self._contacts.reports().others
        self._contacts.responses = await self._survey.ask_all(self._own_state(), further)
        self._has_asked = True
        own = self._own_state()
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
        own = self._own_state()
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
            self._note(self._own_state(), caller.state)
            if self._task:
                self._follow_rule()
        return self._respond(request)

    def _respond(self, _request: bytes) -> bytes:
        from pykvd.cluster.discovery.survey import as_json  # noqa: PLC0415

        return json.dumps(as_json(self._own_state())).encode()

    def _own_state(self) -> MemberState:
        # While the log is replayed, tell peers this member's state from before the replay.
        # Otherwise they would take the half-applied removals of --force-new-cluster for changes
        # that the old cluster has committed.
        is_replaying = self._committer.index < self._first_commit
        return self._at_start if is_replaying else self._present()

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
            expels=self._now() < self._expels_until,
            served_without=self._absences.served_without(self._now(), self._client_writes()),
        )

    # The following methods act on `startup_policy`'s decision whether the member may vote.

    def _decide(self) -> startup_policy.Decision:
        log = self._raft.log_state()
        disk = startup_policy.Data(
            self._own_state(),
            last=log.last,
            is_blank=self._is_blank,
            is_changing=log.is_changing,
            joins=bool(self._config.join),
            is_fresh=self._is_fresh,
            remembered=self._remembered,
            name=self._config.name,
            was_restored_alone=self._was_restored_alone or self._is_lone_restore(),
        )
        return startup_policy.decide(disk, self._contacts.reports(self._now() - self._begun))

    def _follow_rule(self) -> None:
        if self._committer.index < self._first_commit:
            return
        decision = self._decide()
        if isinstance(decision, startup_policy.Stop):
            self.stop()
            if error := self._end(decision):
                self._controls.fail(error)
        elif isinstance(decision, startup_policy.Wait):
            if decision.with_other_data and decision.reason != self._event_log.abstaining:
                self._tell_wait(decision)
            self._abstain(decision.reason)
            self._tell_doubt(decision)
        elif self._has_asked:
            self._take_part()
            if isinstance(decision, startup_policy.Split) and not self._splitting:
                self._splitting = asyncio.create_task(self._split(decision.clone))

    def _take_part(self) -> None:
        if self._event_log.abstaining:
            self._abstain("")
            if len(self._local.membership.voters) == 1 and not self._local.is_learner:
                self._controls.campaign()
            self._controls.process()

    def _tell_doubt(self, wait: startup_policy.Wait) -> None:
        has_listened = self._now() - self._begun >= startup_policy.LISTEN
        if wait.successor and has_listened and self._repeats.wants(wait.successor.identity):
            from pykvd.server.forming.advice import beside_successor  # noqa: PLC0415

            text = "another cluster may have replaced this member's; starting no election"
            _log.warn(text, reason=beside_successor(self._config, wait.successor))

    async def _split(self, clone: MemberState) -> None:
        text = "another server runs on a copy of the same data; this one becomes another cluster"
        _log.warn(text, other=clone.describe())
        # An RpcError here means that the member is stopping.
        with suppress(RpcError):
            await self._controls.replace_identity()
        self._splitting = None

    def _abstain(self, reason: str) -> None:
        self._event_log.abstaining = reason
        self._raft.allow_campaigns(allowed=not reason)

    def _end(self, stop: startup_policy.Stop) -> Exception | None:
        """Make a removed member leave; record any other cause to stop, and return its error."""
        if stop.cause is not startup_policy.StopCause.REMOVED:
            return refusal_of(stop, self._memory)
        if relations.descends_from(stop.witness, self._own_state()):
            from pykvd.server.forming.advice import beside_successor  # noqa: PLC0415

            self._event_log.replaced = beside_successor(self._config, stop.witness)
            self._event_log.successor = stop.witness.identity
        self._controls.leave()
        return None
