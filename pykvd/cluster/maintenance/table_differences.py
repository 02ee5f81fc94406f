"""What the leader knows of members whose users, roles, leases or quotas differ from its own."""

from collections.abc import Mapping

from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.logs import get_logger

_log = get_logger("corruption")


class TableDifferences:
    """Keeps the last verdict on each table of each other member, and logs each change of it.

    A verdict lasts until the next one, because not every round can compare every table.
    """

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._differs: dict[tuple[int, str], bool] = {}

    def verdicts(self) -> dict[tuple[int, str], bool]:
        """Return whether a table differs, by the id of a present member and the table's name."""
        members = self._local.membership.members if self._local.is_leader else {}
        return {
            (member, table): differs
            for (member, table), differs in self._differs.items()
            if member in members
        }

    def update(self, compared: Mapping[int, Mapping[str, bool]]) -> None:
        """Record one round: for each member, whether each table that it could compare differs."""
        self._differs = self.verdicts()
        for member, tables in compared.items():
            for table, differs in tables.items():
                if differs != self._differs.get((member, table), False):
                    self._tell(member, table, differs=differs)
                self._differs[member, table] = differs

    def clear(self) -> None:
        """Forget all verdicts, which only a leader keeps up to date."""
        self._differs.clear()

    def _tell(self, member: int, table: str, *, differs: bool) -> None:
        other = self._local.membership.members.get(member)
        fields = {
            "table": table,
            "local_member_name": self._local.config.name,
            "local_member_id": f"{self._local.member_id:x}",
            "remote_peer_name": other.name if other else "",
            "remote_peer_id": f"{member:x}",
        }
        if differs:
            _log.error("a table differs between members; writes go on", **fields)
        else:
            _log.info("a table no longer differs between members", **fields)
