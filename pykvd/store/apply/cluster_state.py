"""The cluster's feature level and identity: replicated state, kept in the store's table `meta`."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from pykvd.common import formats
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST, Level
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.tables import FORMAT_KEY, IDENTITY_KEY, META_TABLE, SNAPSHOT_KEY, Save

#: The member id of a PUBLISH command that carries the cluster's identity instead of a member's
#: name. Releases 0.1.0 and 0.2.0 ignore a PUBLISH for an unknown member, so a new cluster can get
#: an identity before it knows the releases of all its members.
NO_MEMBER: Final = 0
_RELIES_ON_CLOCK = "clock"


class Skip(NamedTuple):
    """Asks a cluster to jump past all revisions that the cluster it replaces may have used.

    It is proposed after a restore or --force-new-cluster; see `recoveries.py`.
    """

    clock: int
    """The proposer's wall-clock time, converted by `recoveries.clock_revision`."""
    restored: int = 0
    """The store's revision right after a restore; a store at another revision does not jump.

    It is 0 after --force-new-cluster.
    """
    relies_on_clock: bool = False
    """Whether a forced cluster that follows the clock jumps only to the clock.

    0.16.0 neither sets nor reads this, and jumps by a billion revisions or more.
    """


def identity_request(
    identity: str, *, replaces: bool = False, skip: Skip | None = None
) -> rpc.Member:
    """Build the PUBLISH command that offers a new cluster an identity, or replaces its identity."""
    request = rpc.Member(ID=NO_MEMBER, name=identity, isLearner=replaces)
    if skip:
        request.clientURLs.extend([str(skip.clock), str(skip.restored)])
        if skip.relies_on_clock:
            request.peerURLs.append(_RELIES_ON_CLOCK)
    return request


def skip_in(request: rpc.Member) -> Skip | None:
    """Return the `Skip`, if any, that `identity_request` has encoded in the fields for URLs."""
    if not request.clientURLs:
        return None
    clock, restored = map(int, request.clientURLs)
    return Skip(clock, restored, _RELIES_ON_CLOCK in request.peerURLs)


def split_identity(former: str, fresh: str) -> str:
    """Make a new cluster identity for a lone member that found a copy of itself running.

    The new identity keeps the second half of `former`. That records the reason for the change,
    because --force-new-cluster replaces both halves.
    """
    return fresh[:16] + (former or fresh)[16:]


def is_split_from(identity: str, former: str) -> bool:
    """Return whether `identity` was made from the identity `former` by `split_identity`."""
    return identity[16:] == former[16:]


class ClusterState:
    """Holds the cluster's feature level and identity, and applies the commands that set them."""

    def __init__(self, save: Save) -> None:
        self._save = save
        self.level = Level.BASE
        #: The cluster's identity as 32 hex digits; empty while the cluster has none.
        self.identity = ""
        #: The cluster's earlier identities, the latest first. An identity is replaced by
        #: --force-new-cluster, or when a lone member meets a clone of itself.
        self.former: tuple[str, ...] = ()
        #: The first half of the cluster's identity as a number; 0 below feature level 4. A write
        #: that is safe to retry carries this number, so that a cluster with another identity
        #: refuses the retry (ADR 20).
        self.epoch = 0
        #: Called after every change of the cluster's feature level or identity. `Node` assigns this
        #: callback.
        self.changed: Callable[[], None] = lambda: None

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Load the feature level and the identities from the store's table `meta`."""
        self.level = Level(int(meta.get(FORMAT_KEY, b"1")))
        self.identity, *former = meta.get(IDENTITY_KEY, b"").decode().split(" ")
        self.former = tuple(former)
        self._follow()

    def offer_identity(self, request: rpc.Member, *, is_new: bool) -> None:
        """Apply a request that replaces the cluster's identity, or offers it a first one.

        `identity_request` builds the request. In a cluster that `is_new`, the first offer wins.
        """
        if request.isLearner or (is_new and not self.identity):
            self._identify(request.name)
            self._follow()

    def raise_level(self, request: pb.LevelRequest) -> None:
        """Apply a LEVEL command. Raises NewerFormatError for a level of a later release."""
        if request.level > HIGHEST:
            raise NewerFormatError("the log", request.level, formats.LOG)
        if request.level > self.level:
            self.level = Level(request.level)
            for key in (FORMAT_KEY, SNAPSHOT_KEY):
                self._save(META_TABLE, key, b"%d" % self.level)
            if not self.identity:
                self._identify(request.identity)
            self._follow()

    def _follow(self) -> None:
        self.epoch = int(self.identity[:16] or "0", 16) if self.level >= Level.V0_6 else 0
        self.changed()

    def _identify(self, identity: str) -> None:
        self.former = tuple(filter(None, (self.identity, *self.former)))
        self.identity = identity
        self._save(META_TABLE, IDENTITY_KEY, " ".join((identity, *self.former)).encode())
