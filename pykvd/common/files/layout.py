"""The names of everything in a member's data directory, and who writes and deletes it.

A test fails if a member leaves a file that this page does not list. The formats are in
docs/compatibility.md. Add a small file only for an accident that has happened.

The directories:

    member/                 everything that belongs to one member of one cluster
    member/db/              the store (LMDB), in `<n>/`; in `founding/` until the log exists
    member/wal/             the write-ahead log, unless --wal-dir names another place
    member/incoming/        a snapshot while it arrives from the leader
    member/*.pykvd-tmp/     a copy of the store while it is sent or saved
    member.set-aside-*/     an earlier `member`; a log in --wal-dir goes to `set-aside-<n>/` there
    fixtures/               the certificates of --auto-tls and --peer-auto-tls
    daemon/                 the files of `pykvd.open`; `Files` in `daemon/protocol.py` has them

What is set aside stays on its disk, because that may be mounted at the directory itself.

The small files, with the modules that write and delete them. Their meanings are at the constants.

    file                    written by          deleted by          a restore   a forced start
    ----------------------  ------------------  ------------------  ----------  --------------
    member/LOCK             wal/lock            nobody              sets aside  keeps
    member/founders.json    discovery/acceptor  bootstrap (1)       sets aside  deletes
    member/registered       discovery           lifecycle (3)       sets aside  deletes
    member/cluster-seen     discovery/acceptor, bootstrap (2),      sets aside  keeps
                            join_loop,          the operator
                            bootstrap,
                            split_brain_guard
    member/old-copy         split_brain_guard   split_brain_guard   sets aside  deletes
    member/copies           peer_poller         nobody              sets aside  keeps
    member/restored-alone   split_brain_guard   split_brain_guard   sets aside  deletes
    member/initial-data     initial_data        nobody              sets aside  keeps
    member/left             v3/cluster,         lifecycle (3),      sets aside  deletes
                            lifecycle,          v3/cluster (4),
                            bootstrap,          the operator
                            split_brain_guard
    member/was-removed      lifecycle (5)       lifecycle (3),      sets aside  deletes
                                                the operator
    member/old-times        autocompaction      nobody              sets aside  keeps
    member/archive-mark     archive_position    the same (6)        sets aside  keeps
    force-new-cluster       the operator        lifecycle           keeps       deletes
    force-flag-used         lifecycle           lifecycle (7)       keeps       writes (7)
    daemon/leases           lease_file          the same (6),       deletes     keeps (8)
                                                offline/application

A restore makes a new `member` without any of these files, and sets the old one aside if it replaces
data. A rejoin sets `member` aside too. A forced start has --force-new-cluster, or the file of that
name.

1. At each start with data.
2. When this member has founded a cluster with --join.
3. After each start that succeeds; `was-removed` also in the directories that were set aside.
4. If the member's own removal was refused for lack of a majority.
5. When the member learns of its removal. After a rejoin the file is in `member.set-aside-*`.
6. Only if the file cannot be updated.
7. Written if the start had the flag, and deleted by the next start without the flag.
8. Each start of a lone member behind `pykvd.open` writes it anew.
"""

from typing import Final

MEMBER: Final = "member"
STORE: Final = "db"
WAL: Final = "wal"
INCOMING: Final = "incoming"
FIXTURES: Final = "fixtures"
DAEMON: Final = "daemon"
#: The name of a new store's directory until the log exists too. A member needs both, so an
#: interrupted bootstrap must not leave a store under its final name.
FOUNDING: Final = "founding"
#: An earlier member's directory or log is set aside under this name, followed by a number.
ASIDE: Final = "set-aside-"
#: The pattern for the directories of earlier members.
MEMBERS_ASIDE: Final = f"{MEMBER}.{ASIDE}*"
#: The suffix of temporary directories that the next start may remove. The prefix `snapshot-` alone
#: is not safe, because operators give it to their own copies too.
SCRATCH_SUFFIX: Final = ".pykvd-tmp"

#: Locked while a process uses the directory.
LOCK: Final = "LOCK"
#: This member's votes on who founds a new cluster.
FOUNDERS: Final = "founders.json"
#: The key under which this member has registered at a discovery service, until it has started.
REGISTERED: Final = "registered"
#: This member has seen a cluster with data, so it bootstraps no other.
CLUSTER_SEEN: Final = "cluster-seen"
#: This member's data are an old copy, so it must not lead alone.
OLD_COPY: Final = "old-copy"
#: The identities of clusters that began as a copy of this one.
COPIES: Final = "copies"
#: This member was restored as a cluster of one, and has started that way although its flags name
#: other members.
RESTORED_ALONE: Final = "restored-alone"
#: A description of the data that an initial member began with.
INITIAL_DATA: Final = "initial-data"
#: This member was removed or asked to leave, or is a clone of another, so it does not rejoin.
LEFT: Final = "left"
#: The identity of the cluster that removed this member.
WAS_REMOVED: Final = "was-removed"
#: The times of old revisions, for compaction by age.
OLD_TIMES: Final = "old-times"
#: How far the store can have archived.
ARCHIVE_MARK: Final = "archive-mark"
#: Stands for --force-new-cluster at the next start only.
FORCE_ONCE: Final = "force-new-cluster"
#: The last start had --force-new-cluster, so the flag may be left over from a recovery.
FORCE_FLAG_USED: Final = "force-flag-used"
#: When the leases of a lone member end, so that its next start can deduct the downtime.
LEASES: Final = "leases"
