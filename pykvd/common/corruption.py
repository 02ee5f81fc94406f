"""The error for a corrupt data directory."""

from pykvd.common.files import layout

ANY_WAY_OUT = (
    "while the other members work: `pykvctl member remove`, then `pykvctl member add`, "
    "move this member's directories aside, and start it again with "
    "`--initial-cluster-state=existing`; if there are no others: move them aside too, and "
    "`pykvctl snapshot restore` a backup, or what `pykvctl snapshot salvage` saves of the store"
)
#: The advice for turning a member into a cluster of its own. It names a file and not the flag
#: --force-new-cluster, because a flag could accidentally reach other members too.
FORCE_ADVICE = f"make an empty file {layout.FORCE_ONCE} in its --data-dir and restart it"
#: The failure reason for a peer that responds at its address, but whose data directory is empty.
NO_DATA = "it has no data, and waits to join"
#: The start of the message that explains why an initial member refuses to vote: its data differ
#: from the others'.
OTHER_DATA = "the initial members began with different data"
#: The advice for a member whose --join reaches another cluster.
TWO_CLUSTERS = (
    "clusters are never merged. Correct `--join` (without it, `--initial-cluster`), or choose one "
    "cluster, stop the members of the other, move their data directories away and start them again"
)


class DamagedError(Exception):
    """A part of a member's directory is corrupt; nothing was changed on disk.

    `way_out` is advice to the operator; the server fills it with commands to paste.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text
        self.way_out = ANY_WAY_OUT
        #: Whether the damaged member is known to be the only one of its cluster, so that it cannot
        #: recover by rejoining.
        self.is_alone = False

    def __str__(self) -> str:
        return f"{self.text}; way out: {self.way_out}"


class StaleError(DamagedError):
    """The member has lost data that it acknowledged to its peers, as after a disk rollback."""
