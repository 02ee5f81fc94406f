"""Which methods each way into a server offers, such as the JSON gateway or a proxy."""

from tests.harness import methods
from tests.harness.json_channel import PATHS
from tests.harness.ways import Way
from tests.integration.auth.rpc_table import Row

#: Services and methods that a namespace serves; it refuses all others, whoever calls them.
IN_A_NAMESPACE = (
    *("KV/", "Watch/", "Lease/", "Lock/", "Election/", "Tree/", "Timeline/"),
    *("/MemberList", "Maintenance/Status", "/AuthStatus", "/Authenticate"),
    *("Overview/Members", "Overview/Log", "Overview/Recent", "Quotas/List"),
)


def has_route(way: Way, row: Row) -> bool:
    if way in {Way.JSON, Way.WEBSOCKET}:
        return row.path in PATHS
    return way not in {Way.PROXY, Way.NAMESPACE} or not row.path.startswith("/pykvdpb.Writes/")


def is_outside(way: Way, row: Row) -> bool:
    lists_alarms = row.path == methods.ALARM.path and row.expected is None
    inside = lists_alarms or any(name in row.path for name in IN_A_NAMESPACE)
    return way is Way.NAMESPACE and not inside
