"""Makes `archives.json.xz`: what the last writer of format 1 left after each accident below.

Run it in a work tree of 0.14.1, whose test helpers it uses:

    PYTHONPATH=. python .../tests/data/archives_0.14/make.py

Each accident returns the times, revisions and paths that its test asks for.
"""

import asyncio
import base64
import json
import lzma
import tempfile
from pathlib import Path
from unittest import mock

from pykvd.cluster.archiver import archive_state
from pykvd.cluster.archiver.archive_writer import ArchiveWriter
from pykvd.cluster.archiver.archiver import Archiver
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import StoreError
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import read_log
from tests.harness import eventually
from tests.unit.store.archive.cluster import LAG_S, Member, MemoryStore
from tests.unit.store.archive.timed import DAY, HOUR, SECOND, archive, grant, put


def role(name):
    return rpc.AuthRoleAddRequest(name=name)


def last_log(member):
    return Name.parse(member.store.paths("log")[-1])


async def leader_change(member):
    await member.do(role("kept"))
    await archive(member, put())
    await member.do(put())
    await member.archiver.finish()
    member.skip(0.1)
    between = member.time_ns()
    member.skip(0.1)
    member.hand_over()
    await archive(member, put())
    return {"between": between}


async def role_added_between_leaders(member):
    await archive(member, put())
    member.archiver.stop()
    inside = await member.do(put())
    await member.do(put())
    await member.do(role("later"))
    member.hand_over()
    await member.archived()
    return {"inside": inside}


async def role_added(member):
    early = await archive(member, put())
    await archive(member, role("later"))
    return {"early": early, "just_before": last_log(member).since + 1}


async def frozen_leader(member):
    await archive(member, role("temporary"))
    late = last_log(member)
    changes = read_log(member.archive, late)
    member.hand_over()
    await archive(member, rpc.AuthRoleDeleteRequest(role="temporary"))
    member.archive.write(late._replace(until=member.time_ns(), writer=1), changes.encode(1))


async def full_copy_of_tables(member):
    await member.do(role("gone"))
    await archive(member, put())
    await archive(member, grant(1))
    member.archiver.stop()
    last = last_log(member)
    (lease,) = [e for e in read_log(member.archive, last).tables if e.table == "lease"]
    for number, complete in enumerate((False, True), 1):
        name = last._replace(until=last.until + number * SECOND)
        member.archive.write(name, Changes([], [], [lease], complete).encode(1))


async def one_misdated_write(member, error):
    before = await archive(member, put())
    await archive(member, put())
    member.skip(20)
    member.error_ns = error
    during = member.elapsed_ns()
    await member.do(put())
    member.error_ns = 0
    await member.archived()
    times = [await archive(member, put()) for _ in range(4)]
    return {"before": before, "during": during, "after": times[2]}


async def fast_clock_before_an_outage(member):
    member.error_ns = 15 * SECOND
    await member.do(put())
    member.error_ns = 0
    await member.archived()
    member.skip(7)
    await archive(member, put())
    member.store.failure = StoreError("away")
    await member.do(put())
    member.skip(1.5)
    during = member.time_ns()
    member.skip(0.5)
    await member.do(put())
    member.store.failure = None
    await member.archived()
    return {"during": during}


async def misdated_first_snapshot(member):
    member.archiver.stop()
    await asyncio.sleep(0.5)  # a check of the archive outlives `stop` in its thread
    early = member.time_ns()
    member.skip(1)
    await member.do(grant(1))
    member.store.objects.clear()
    member.error_ns = -DAY
    listing = member.store.list

    def set_right(*part):
        member.error_ns = 0
        return listing(*part)

    member.store.list = set_right
    with mock.patch.object(Archiver, "_check", mock.AsyncMock()):
        member.hand_over()
        await member.archived()
    times = [await archive(member, put()) for _ in range(3)]
    return {"early": early, "late": times[1]}


async def misdated_leases(member, error):
    await archive(member, put())
    await archive(member, grant(1))
    member.error_ns = error
    await archive(member, grant(2))
    await archive(member, rpc.LeaseRevokeRequest(ID=1))
    member.error_ns = 0
    await archive(member, rpc.LeaseRevokeRequest(ID=2))
    await archive(member, grant(3))
    await archive(member, put())
    return {"last_log": str(last_log(member))}


async def log_of_a_lease(member):
    await archive(member, put())
    granted = await archive(member, grant(1))
    log = str(last_log(member))
    await archive(member, put())
    return {"granted": granted, "log": log}


async def deposed_leader_with_a_fast_clock(member):
    await archive(member, put())
    await archive(member, grant(1))
    early = last_log(member)
    await archive(member, rpc.LeaseRevokeRequest(ID=1))
    late = early._replace(until=early.until + HOUR, writer=1)
    member.archive.write(late, read_log(member.archive, early).encode(1))
    await eventually(lambda: last_log(member) != late)


async def next_leader_with_a_slow_clock(member):
    await member.do(put())
    await member.archived()
    member.archiver.stop()
    last = last_log(member).until
    member.skip(3600)
    await member.do(grant(1))
    member.error_ns = last - 9 * SECOND - member.time_ns()
    member.hand_over()
    await member.archived()
    await archive(member, put())
    return {"ambiguous": last + SECOND // 1000}


async def log_just_after_a_snapshot(member):
    await archive(member, grant(1))
    early = await archive(member, put())
    await archive(member, put())
    log = last_log(member)
    member.skip(600)
    await eventually(lambda: len(member.store.paths("snapshot")) == 2)
    member.skip(2)
    member.error_ns = DAY
    await archive(member, put())
    member.archiver.stop()
    at = Name.parse(member.store.paths("snapshot")[1]).until
    changes = read_log(member.archive, log)
    member.store.delete([str(log)])
    member.archive.write(log._replace(until=at + SECOND // 4), changes.encode(1))
    return {"early": early, "second_snapshot": at}


async def rewritten_log(member, leases):
    await archive(member, put())
    await archive(member, put())
    lost = str(last_log(member))
    for lease in leases:
        await archive(member, grant(lease))
    logs = len(member.store.paths("log"))
    with mock.patch.object(ArchiveWriter, "has_news", new=False):
        await member.do(rpc.LeaseRevokeRequest(ID=1))
    member.store.delete([lost])
    member.archiver._leave()
    await eventually(lambda: len(member.store.paths("log")) >= logs)
    member.archiver.stop()
    member.store.delete(member.store.paths("snapshot")[1:])


async def deposed_log_behind_a_snapshot(member):
    await archive(member, grant(1))
    await archive(member, put())
    with mock.patch.object(ArchiveWriter, "has_news", new=False):
        await member.do(rpc.LeaseRevokeRequest(ID=1))
        await member.do(grant(2))
        async with member.archiver._writer.exporting() as write:
            await write()
        member.archiver.stop()
    log = last_log(member)
    changes = read_log(member.archive, log)
    member.store.delete([str(log)])
    member.archive.write(log._replace(since=0, until=log.until + HOUR), changes.encode(1))


async def in_format_1(home, accident, *arguments, **options):
    async with Member(home, MemoryStore(), hold_level=True, **options) as member:
        return member, await accident(member, *arguments)


async def upgrade(home, error):
    store = MemoryStore()
    async with Member(home, store, hold_level=True) as member:
        await archive(member, put())
    member = Member(home, store)
    member.error_ns = error
    async with member:
        await eventually(lambda: any(path.startswith("2-") for path in list(store.objects)))
        await archive(member, put())
    return member, {}


async def upgrade_with_a_gap(home, old_error, new_error):
    store = MemoryStore()
    member = Member(home, store, hold_level=True)
    member.error_ns = old_error
    async with member:
        await archive(member, put())
        member.archiver.stop()
        await member.do(put())
        await member.do(rpc.CompactionRequest(revision=await member.do(put())))
        await member.node.sweeper.swept()
        await member.node.committer.flush()
    # The level rises while the archive is out of reach.
    async with Member(home, MemoryStore()) as member:
        await eventually(lambda: member.store.paths("snapshot")[-1].startswith("2-"))
        await member.node.committer.flush()
    member = Member(home, store)
    member.skip(60)
    member.error_ns = new_error
    async with member:
        await archive(member, put())
    member.error_ns = 0
    member.skip(2 * 3600)  # no label is in the future, where it would not count
    return member, {}


async def main():
    archive_state.PAUSE_S = LAG_S
    recorded = {}

    async def record(name, run, *arguments, **options):
        with tempfile.TemporaryDirectory() as home:
            member, facts = await run(Path(home, "member"), *arguments, **options)
        if run is in_format_1:
            member.error_ns = 0
        objects = {k: base64.b64encode(v).decode() for k, v in member.store.objects.items()}
        recorded[name] = {"now": member.time_ns(), "facts": facts or {}, "objects": objects}

    for accident in (
        leader_change,
        role_added_between_leaders,
        role_added,
        frozen_leader,
        full_copy_of_tables,
        fast_clock_before_an_outage,
        misdated_first_snapshot,
        log_of_a_lease,
        deposed_leader_with_a_fast_clock,
        next_leader_with_a_slow_clock,
        deposed_log_behind_a_snapshot,
    ):
        await record(accident.__name__, in_format_1, accident)
    await record(
        "log_just_after_a_snapshot", in_format_1, log_just_after_a_snapshot, backup_every=600.0
    )
    for clock, error in {"ahead": HOUR, "behind": -HOUR, "far ahead": 400 * DAY}.items():
        await record(f"one_misdated_write {clock}", in_format_1, one_misdated_write, error)
    for clock, error in {"ahead": DAY, "behind": -DAY}.items():
        await record(f"misdated_leases {clock}", in_format_1, misdated_leases, error)
        await record(f"upgrade {clock}", upgrade, error)
    for leases in ([1], [1, 2]):
        await record(f"rewritten_log {len(leases)}", in_format_1, rewritten_log, leases)
    for clock, errors in {"right": (0, 0), "ahead": (HOUR, 0), "behind": (0, -400 * DAY)}.items():
        await record(f"upgrade_with_a_gap {clock}", upgrade_with_a_gap, *errors)
    file = Path(__file__).with_name("archives.json.xz")
    file.write_bytes(lzma.compress(json.dumps(recorded).encode()))


if __name__ == "__main__":
    asyncio.run(main())
