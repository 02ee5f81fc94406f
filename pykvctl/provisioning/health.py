"""Asks the members of a folder's hosts, with root's certificate, whatever the environment says."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

from pykvctl.connection.client import Client
from pykvctl.connection.endpoints import parse_endpoints
from pykvctl.connection.metrics import read_metrics
from pykvctl.errors import CommandError, RequestError
from pykvctl.options.global_flags import from_flags
from pykvctl.provisioning.folder import ClusterFolder
from pykvctl.provisioning.hosts import url
from pykvd.client.wire.proxy import Router
from pykvd.common.etcd import methods
from pykvd.common.formats import marker_key
from pykvd.pb import rpc_pb2 as rpc

#: The timeout of a health check, in seconds; a healthy member responds within it.
TIMEOUT_S = 5.0
OTHER_CLUSTER = "it is in another cluster"


class Health(NamedTuple):
    """The health of a cluster at one moment; members are identified by their host names."""

    healthy: frozenset[str]
    """The voters that serve a linearizable read. Alarms do not count: a restart may end them."""
    faults: dict[str, str]
    """Why the other hosts are not healthy."""
    # The mutable default is safe, because the dictionary is never changed.
    ids: dict[str, int] = {}  # noqa: RUF012
    voters: int = 0
    leader: str = ""
    revision: int = 0
    size: int = 0
    """Bytes of the largest store."""
    alarms: frozenset[tuple[str, int]] = frozenset()
    """Each alarm's kind and member ID. A store that has reached its quota counts as NOSPACE."""
    clusters: dict[str, int] = {}  # noqa: RUF012
    """The cluster ID of each host that answers, even without a quorum."""

    def can_spare(self, host: str) -> bool:
        """Whether the host's member can be restarted without losing the quorum.

        One or two voters always lose it, so there it is enough that all are healthy.
        """
        if self.voters in {1, 2} and len(self.healthy) == self.voters:
            return True
        return 2 * len(self.healthy - {host}) > self.voters


class Members:
    """The members on the hosts of a folder. Calls to one member raise RequestError."""

    def __init__(self, folder: ClusterFolder, router: Router, proxy: str) -> None:
        self._folder = folder
        self._router = router
        files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
        paths = {flag: str(folder.admin / name) for flag, name in files.items()}
        self._flags = from_flags(paths | {"proxy": proxy})

    def health(self) -> Health:
        """Ask all members for their health; if they form several clusters, use the largest."""
        responses = {}
        faults = {}
        answering: dict[str, int] = {}
        with ThreadPoolExecutor() as pool:
            asked = {host: pool.submit(self._ask, host, answering) for host in self._folder.hosts}
        for host, future in asked.items():
            try:
                responses[host] = future.result()
            except RequestError as error:
                faults[host] = error.details
        if not responses:
            return Health(frozenset(), faults, clusters=answering)
        clusters = [status.header.cluster_id for status, _ in responses.values()]
        largest = max(clusters, key=clusters.count)
        ours = {
            host: each for host, each in responses.items() if each[0].header.cluster_id == largest
        }
        faults |= dict.fromkeys(responses.keys() - ours.keys(), OTHER_CLUSTER)
        status, members = next(iter(ours.values()))
        ids = {urlsplit(at).hostname or at: each.ID for each in members for at in each.peerURLs}
        ids |= {each.name: each.ID for each in members}
        own = {each.header.member_id: host for host, (each, _) in ours.items()}
        ids |= {host: number for number, host in own.items()}
        voters = sum(not each.isLearner for each in members)
        leader = own.get(status.leader, "")
        size = max(each.dbSize for each, _ in ours.values())
        alarms = frozenset(alarm for each, _ in ours.values() for alarm in _alarms(each))
        healthy = frozenset(own.values())
        revision = status.header.revision
        return Health(healthy, faults, ids, voters, leader, revision, size, alarms, answering)

    def _ask(
        self, host: str, clusters: dict[str, int]
    ) -> tuple[rpc.StatusResponse, list[rpc.Member]]:
        """Note the host's cluster ID in `clusters`, and then ask what needs a quorum."""
        with self._client(host) as client:
            early = client.ask_once(methods.STATUS, rpc.StatusRequest(), TIMEOUT_S)
            clusters[host] = early.header.cluster_id
            request = rpc.MemberListRequest(linearizable=True)
            members = client.ask_once(methods.MEMBER_LIST, request, TIMEOUT_S).members
            return client.ask_once(methods.STATUS, rpc.StatusRequest(), TIMEOUT_S), list(members)

    def level(self, host: str) -> int:
        """The cluster's feature level. Raises CommandError."""
        with self._client(host) as client:
            metrics = read_metrics(client.endpoints[0], self._flags, TIMEOUT_S)
        if not metrics:
            raise CommandError(f"{host} does not show the feature level at /metrics")
        return int(metrics.get("pykvd_feature_level", 1))

    def has_auth(self, host: str) -> bool:
        """Whether auth is on."""
        with self._client(host) as client:
            return client.ask_once(methods.AUTH_STATUS, rpc.AuthStatusRequest(), TIMEOUT_S).enabled

    def users(self, host: str) -> list[str]:
        """Return the names of the cluster's users, as the member on `host` lists them."""
        with self._client(host) as client:
            return [*client.ask_once(methods.USER_LIST, rpc.AuthUserListRequest(), TIMEOUT_S).users]

    def count_keys(self, host: str) -> int:
        """Return the number of keys in the cluster, as the member on `host` counts them."""
        request = rpc.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
        with self._client(host) as client:
            return client.ask_once(methods.RANGE, request, TIMEOUT_S).count

    def skipped_from(self, host: str, revision: int) -> int | None:
        """If a restored cluster has jumped to `revision`, return its revision before the jump.

        At its first start, a restored cluster jumps to a far higher revision. It then puts and
        deletes a marker key, whose value is the revision before the jump (`store/mvcc/gaps.py`).
        """
        request = rpc.RangeRequest(key=marker_key(revision), revision=revision - 1)
        with self._client(host) as client:
            markers = client.ask_once(methods.RANGE, request, TIMEOUT_S).kvs
        return int(markers[0].value) if markers else None

    def disarm(self, host: str, member: int) -> None:
        """Disarm the NOSPACE alarm of the member with the given ID."""
        request = rpc.AlarmRequest(action="DEACTIVATE", memberID=member, alarm=rpc.NOSPACE)
        with self._client(host) as client:
            client.ask_once(methods.ALARM, request, TIMEOUT_S)

    def remove(self, host: str, member: int) -> None:
        """Remove the member with the given ID, by a request to the member on `host`."""
        with self._client(host) as client:
            client.ask_once(methods.MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=member), TIMEOUT_S)

    @contextmanager
    def _client(self, host: str) -> Iterator[Client]:
        def ignore(*_: object) -> None:
            """Ignore the client's failure notices, because the callers report failures."""

        endpoints = parse_endpoints([url(host, 2379)])
        with closing(Client(endpoints, self._flags, self._router, None, ignore, ignore)) as client:
            yield client


def _alarms(status: rpc.StatusResponse) -> Iterator[tuple[str, int]]:
    for member, kind in re.findall(r"(?:memberID:(\d+) +)?alarm:(\w+)", "\n".join(status.errors)):
        yield kind, int(member or 0)
    if 0 < status.dbSizeQuota <= status.dbSize:
        yield "NOSPACE", status.header.member_id
