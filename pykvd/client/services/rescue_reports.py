"""Says what a defragmentation or the disarming of an alarm has left undone. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.services.surveying import described, joined
from pykvd.common.etcd.quota import SHORT, writable_size
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import visible
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence


def still_full(members: Sequence[pb.MemberStatus]) -> Iterator[str]:
    """Yield a warning if any member's store file has no room left below its quota."""
    full = [
        each
        for each in members
        if each.status.dbSizeQuota and each.status.dbSize >= writable_size(each.status.dbSizeQuota)
    ]
    if not full:
        return
    way = (
        "history or live keys fill the store: `pykvctl doctor` says how to free space, and "
        "--auto-compaction-retention with --early-compaction limits the history"
    )
    worst = max((each.status for each in full), key=lambda status: status.dbSize)
    # All members hold the same data, so the smallest size in use is what the data need. Larger ones
    # have not finished a compaction.
    needed = min(each.status.dbSizeInUse for each in members if each.HasField("status"))
    if needed < SHORT * worst.dbSizeQuota:
        way = "`pykvctl defrag --cluster` frees the unused space"
    yield (
        f"{joined(visible(each.member.name) for each in full)} "
        f"{'is' if len(full) == 1 else 'are'} still full ({human_bytes(worst.dbSize)} with a "
        f"quota of {human_bytes(worst.dbSizeQuota)}), so writes will soon be refused; {way}"
    )


def after_disarming(
    disarmed: Iterable[rpc.AlarmMember], members: Sequence[pb.MemberStatus]
) -> Iterator[str]:
    """Yield warnings about disarmed alarms whose cause is still there."""
    yield from still_full(members)
    corrupt = {each.memberID for each in disarmed if each.alarm == rpc.CORRUPT}
    for each in members:
        if each.member.ID in corrupt:  # a replaced member has a new ID
            yield (
                f"{described(each.member)} was found corrupt and has not been replaced; if "
                "`pykvctl endpoint hashkv --cluster` fails for it or shows another hash, replace "
                "it (its log has the commands)"
            )


def has_alarms(members: Sequence[pb.MemberStatus]) -> bool:
    """Whether every member that responds reports an alarm; a single member may lag behind."""
    reports = [each.status.errors for each in members if each.HasField("status")]
    return bool(reports) and all(any(" alarm:" in line for line in each) for each in reports)
