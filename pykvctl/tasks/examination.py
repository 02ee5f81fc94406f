"""Collects the facts for a verdict from any server, with or without a leader or a login."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

from pykvctl.connection.client import Client
from pykvctl.connection.dialling import reason_of
from pykvctl.connection.endpoints import Endpoint, parse_endpoint
from pykvctl.connection.metrics import (
    fetch_metrics,
    http_get,
    is_listening,
    read_health,
    read_history,
    read_listeners,
)
from pykvctl.errors import RequestError
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.errors import DeadlineExceeded, Unavailable, UserEmpty
from pykvd.common.etcd.methods import (
    AUTH_STATUS,
    AUTHENTICATE,
    MEMBER_LIST,
    OVERVIEW_CODES,
    OVERVIEW_TOP,
    QUOTA_LIST,
    RANGE,
    STATUS,
    Method,
    Req,
    Resp,
)
from pykvd.common.gotext.durations import SECOND
from pykvd.common.private_labels import CODE_START, private_labels, replace_private
from pykvd.common.sockets.resolving import blames_dns
from pykvd.doctor.checks.clients import USAGE_REQUESTS, is_busy
from pykvd.doctor.facts import Facts, MemberFacts, member_id, with_peers
from pykvd.doctor.samples import Samples
from pykvd.doctor.windows import WINDOW_S, Window, windows_of
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.quota_pb2 import QuotaListRequest

PARALLEL = 16
#: Seconds between the two scrapes of a server that keeps no history of its metrics.
WATCH_S = 1.0
TOP = Method(OVERVIEW_TOP, pb.TopRequest, pb.TopResponse, repeatable=True)
CODES = Method(OVERVIEW_CODES, pb.CodesRequest, pb.CodesResponse, repeatable=True)


def _names_proxies(listed: list[rpc.Member]) -> bool:
    """Whether a member list is from a gRPC proxy: pykvd's and etcd's list proxies, without IDs."""
    return bool(listed) and not any(member.ID for member in listed)


class Examination:
    """Collects the facts for `doctor`, asking every member once within the dial timeout.

    `client` must not log in.
    """

    def __init__(
        self, client: Client, flags: GlobalFlags, token: str = "", window_s: float = WINDOW_S
    ) -> None:
        self._window_s = window_s
        self._client = client
        self._flags = flags
        self._timeout_s = flags.dial_timeout / SECOND
        self._token = token
        self._obstacle = ""
        #: The names behind the codes in the members' metrics, as far as the user may see them.
        self.names: dict[str, str] = {}

    def collect(self, credentials: tuple[str, str] | None = None) -> Facts:
        """Ask the client's endpoints, then the other members that they list."""
        given = self._client.endpoints
        with ThreadPoolExecutor(PARALLEL) as pool:
            if credentials:
                self._log_in(pool, *credentials)
            examined = dict(zip(given, pool.map(self._examine, given), strict=True))
            answering = [endpoint for endpoint in examined if examined[endpoint].answers]
            lists = dict(zip(answering, pool.map(self._list, answering), strict=True))
            reached = [endpoint for endpoint in answering if not _names_proxies(lists[endpoint])]
            proxies = [examined.pop(endpoint) for endpoint in answering if endpoint not in reached]
            asked = list(examined.values())
            listed = next(filter(None, (lists[endpoint] for endpoint in reached)), None)
            if listed is None:
                members = with_peers([each for each in asked if each.answers])
            else:
                members = list(pool.map(lambda member: self._complete(member, asked), listed))
            usage = self._sample(pool, reached[0]) if any(map(is_busy, members)) else {}
        advertised = {parse_endpoint(url).address for m in listed or () for url in m.clientURLs}
        silent = [
            facts
            for endpoint, facts in examined.items()
            if not facts.answers and endpoint.address not in advertised
        ]
        return Facts(
            members,
            time.time(),
            listed=listed is not None,
            protected=self._is_protected(reached[0]) if reached else None,
            urls=[self._client.url(endpoint) for endpoint in reached],
            obstacle=self._obstacle,
            silent=silent,
            asked=[each for each in asked if each.answers],
            usage=usage,
            window_s=self._window_s,
            proxies=proxies,
        )

    def collect_for_token(self) -> Facts:
        """Like `collect`, but also note which prefixes with a quota the logged-in user may read."""
        facts = self.collect()
        readable: set[bytes] = set()
        if any(each.metrics.each("pykvd_prefix_quota_enforced") for each in facts.members):
            with suppress(RequestError):
                listed = self._ask(parse_endpoint(facts.urls[0]), QUOTA_LIST, QuotaListRequest())
                readable = {each.prefix for each in listed.quotas if not each.use_hidden}
        return replace(facts, may_read=readable.__contains__)

    def _ask(
        self, endpoint: Endpoint, method: Method[Req, Resp], request: Req, takes_s: float = 0.0
    ) -> Resp:
        metadata = (("token", self._token),) if self._token else ()
        return self._client.only(endpoint).ask_once(
            method, request, self._timeout_s + takes_s, metadata
        )

    def _log_in(self, pool: ThreadPoolExecutor, name: str, password: str) -> None:
        request = rpc.AuthenticateRequest(name=name, password=password)
        endpoints = self._client.endpoints
        for login in [pool.submit(self._ask, each, AUTHENTICATE, request) for each in endpoints]:
            try:
                self._token = login.result().token
            except RequestError as error:
                self._obstacle = f"the login failed ({error})"
            else:
                self._obstacle = ""
                return

    def _list(self, endpoint: Endpoint) -> list[rpc.Member]:
        try:
            response = self._ask(endpoint, MEMBER_LIST, rpc.MemberListRequest(linearizable=False))
        except RequestError as error:
            why = "the others take a login" if error.is_a(UserEmpty) else str(error)
            self._obstacle = self._obstacle or why
            return []
        return sorted(response.members, key=lambda member: member.name)

    def _sample(self, pool: ThreadPoolExecutor, endpoint: Endpoint) -> dict[str, list[pb.Usage]]:
        """The load by client and by user; empty without the root role, and from etcd."""
        calls = {
            kind: pool.submit(self._ask, endpoint, TOP, request, request.milliseconds / 1000)
            for kind, request in USAGE_REQUESTS.items()
        }
        try:
            return {kind: list(call.result().rows) for kind, call in calls.items()}
        except RequestError:
            return {}

    def _examine(self, endpoint: Endpoint) -> MemberFacts:
        """Collect the facts of one endpoint; its address serves as the member's name for now."""
        status = None
        error = ""
        try:
            status = self._ask(endpoint, STATUS, rpc.StatusRequest())
        except RequestError as failure:
            error = reason_of(failure.details).rpartition("connect: ")[2]
            if blames_dns(error):
                return MemberFacts(rpc.Member(name=endpoint.text), error=error)
            if failure.is_a(DeadlineExceeded):
                error = f"silent for {self._timeout_s:g}s"
                frozen = is_listening(endpoint, self._flags, self._timeout_s)
                return MemberFacts(rpc.Member(name=endpoint.text), error=error, frozen=frozen)
        health = read_health(endpoint, self._flags, self._timeout_s)
        before = time.time()
        text = fetch_metrics(endpoint, self._flags, self._timeout_s)
        scraped = (before, time.time())
        self._look_up_codes(endpoint, text)
        metrics = Samples(self._with_names(text))
        windows = self._windows(endpoint, text) if metrics else []
        own = member_id(metrics.label("etcd_server_id", "server_id"))
        member = rpc.Member(ID=status.header.member_id if status else own, name=endpoint.text)
        facts = MemberFacts(member, status, metrics, health, windows=windows, scraped=scraped)
        if metrics.each("pykvd_version"):
            facts = replace(facts, listeners=read_listeners(endpoint, self._flags, self._timeout_s))
        return facts if facts.answers else replace(facts, error=error)

    def _look_up_codes(self, endpoint: Endpoint, scrape: str) -> None:
        if any(value.startswith(CODE_START) for _, value in private_labels(scrape)):
            with suppress(RequestError):
                known = self._ask(endpoint, CODES, pb.CodesRequest()).codes
                self.names.update({each.code: each.name for each in known})

    def _with_names(self, scrape: str) -> str:
        return replace_private(scrape, lambda code: self.names.get(code, code))

    def _windows(self, endpoint: Endpoint, scrape: str) -> list[Window]:
        """Return how an endpoint's metrics have changed recently, from its metrics history.

        For a server without that history, scrape again after a pause and compare with `scrape`.
        """
        started = time.monotonic()
        snapshots = read_history(endpoint, self._flags, self._timeout_s, self._window_s)
        if not snapshots:
            time.sleep(WATCH_S)
            newer = fetch_metrics(endpoint, self._flags, self._timeout_s)
            snapshots = [(0.0, newer), (time.monotonic() - started, scrape)]
        return windows_of([(age, self._with_names(text)) for age, text in snapshots])

    def _complete(self, member: rpc.Member, asked: list[MemberFacts]) -> MemberFacts:
        """Collect a member's facts, from an endpoint already asked or its advertised URLs."""
        known = {each.member.name: each for each in asked}
        error = ""
        frozen = False
        for url in (
            *(e.member.name for e in asked if e.member.ID == member.ID),
            *member.clientURLs,
        ):
            facts = known.get(url) or self._examine(parse_endpoint(url))
            if facts.answers and facts.member.ID in {0, member.ID}:
                return replace(facts, member=member)
            error = f"{url}: {facts.error or 'another member answers there'}"
            frozen = frozen or facts.frozen
        return MemberFacts(member, error=error, frozen=frozen)

    def _is_protected(self, endpoint: Endpoint) -> bool | None:
        """Whether a client without a login and a certificate is refused; None if unknown."""
        flags = self._flags
        if flags.cert and self._client.url(endpoint).startswith("https"):
            bare = flags._replace(cert="", key="")
            if not http_get(endpoint, bare, self._timeout_s, "/version")[0]:
                return True
        client = self._client.only(endpoint)
        request = rpc.RangeRequest(key=b"health", serializable=True, count_only=True)
        try:
            client.ask_once(RANGE, request, self._timeout_s)
        except RequestError as error:
            return None if error.is_a(Unavailable) else True
        if not (flags.cert or flags.auth_jwt_token):
            return False
        # The read succeeded with a certificate or a token, which says nothing about anonymous
        # clients. So ask whether auth is on.
        with suppress(RequestError):
            return client.ask_once(AUTH_STATUS, rpc.AuthStatusRequest(), self._timeout_s).enabled
        return None
