"""The error for a damaged directory of a member."""

ANY_WAY_OUT = (
    "while the other members work: `pykvctl member remove`, then `pykvctl member add`, "
    "move this member's directories aside, and start it again with "
    "`--initial-cluster-state=existing`; if there are no others: move them aside too, and "
    "`pykvctl snapshot restore` a backup"
)
#: Why a member cannot be reached whose address answers, but with an empty directory.
NO_DATA = "it has no data, and waits to join"


class DamagedError(Exception):
    """A part of a member's directory is damaged; nothing was changed on disk.

    `way_out` is advice to the operator; the server puts commands there that can be copied.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text
        self.way_out = ANY_WAY_OUT

    def __str__(self) -> str:
        return f"{self.text}; way out: {self.way_out}"
