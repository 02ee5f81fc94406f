"""The parts of a member that its archiver reads."""

from typing import NamedTuple

from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.write.batches import Batches
from pykvd.raft import RawNode
from pykvd.store.apply.applier import Applier
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.sweeper import Sweeper


class Source(NamedTuple):
    """The parts of the local member from which the archiver reads changes and state."""

    local: LocalMember
    applier: Applier
    committer: Committer
    sweeper: Sweeper
    raft: RawNode
    reads: LocalReads
    batches: Batches
    peers: Peers
