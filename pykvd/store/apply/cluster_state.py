"""The cluster's feature level and identity: replicated state, kept in the store's table `meta`."""

from collections.abc import Callable, Mapping
from typing import Final

from pykvd.common import formats
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST, Level
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.tables import FORMAT_KEY, IDENTITY_KEY, META_TABLE, SNAPSHOT_KEY, Save

#: The member id of a PUBLISH that carries an identity. 0.1.0 and 0.2.0 ignore unknown members, so
#: a new cluster can have an identity before it knows the releases of all its members.
NO_MEMBER: Final = 0


def identity_request(identity: str, *, replaces: bool = False) -> rpc.Member:
    """The PUBLISH that offers a new cluster an identity, or `replaces` the one it has."""
    return rpc.Member(ID=NO_MEMBER, name=identity, isLearner=replaces)


def split_identity(former: str, fresh: str) -> str:
    """The identity of a lone member that has met its clone: it keeps the second half of `former`.

    That records the reason, because --force-new-cluster replaces both halves.
    """
    return fresh[:16] + (former or fresh)[16:]


def is_split_from(identity: str, former: str) -> bool:
    """Whether `split_identity` has made an identity from the one before it."""
    return identity[16:] == former[16:]


class ClusterState:
    """`changed` is called after every change."""

    def __init__(self, save: Save) -> None:
        self._save = save
        self.level = Level.BASE
        #: 32 hex digits, or empty.
        self.identity = ""
        #: The identities that --force-new-cluster or a split has replaced, the latest first.
        self.former: tuple[str, ...] = ()
        #: A part of the identity, for tickets (ADR 20); 0 below level 4.
        self.epoch = 0
        self.changed: Callable[[], None] = lambda: None

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Read the table `meta`."""
        self.level = Level(int(meta.get(FORMAT_KEY, b"1")))
        self.identity, *former = meta.get(IDENTITY_KEY, b"").decode().split(" ")
        self.former = tuple(former)
        self._follow()

    def offer_identity(self, request: rpc.Member, *, is_new: bool) -> None:
        """Apply an `identity_request`; in a cluster that `is_new`, the first offer wins."""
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
