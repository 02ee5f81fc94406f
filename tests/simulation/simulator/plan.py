"""What a run is made of: every choice is drawn from its seed.

Each run has its own mix (swarm testing, Groce et al., ISSTA 2012): a mean of all faults would
rarely be extreme, and some bugs only show while others keep quiet.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from pykvd.common.steps import READ_SLICE_S
from pykvd.store.apply.applier import LARGE_CHANGES
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.network import NetworkConditions

if TYPE_CHECKING:
    from random import Random

ENOUGH_LOG_BYTES = 128 << 20
"""More than a run writes, also with large batches."""
FAULTS = (
    "partition",
    "one-way partition",
    "isolate leader",
    "flapping",
    "crash",
    "crash all",
    "damage",
    "pause",
    "pause leader",
    "slow disk",
    "stop",
    "stumble",
    "transfer",
    "bad network",
)
"""What may go wrong; `faults` has a method for each."""
DISK_FAULTS = ("hung disk", "failing disk")
"""Some runs have these too."""
LINK_FAULTS = ("kill", "reset", "firewall")
"""And some these: true and false evidence that a member is gone."""
LASTING = ("hung log", "hung store", "slow disk", "failing disk", "deaf", "mute", "dead")
"""How a member may be broken for good."""
LASTING_UNTIL = 31.0

AUTOPILOT_SHARE = 0.15
"""Of the runs have a cluster that looks after itself."""

ROLLOUT_SHARE = 0.2
"""Of the runs have members of two releases."""

LASTING_SHARE, ROT_SHARE, EVEN_SHARE, DISK_FAULTS_SHARE = 0.1, 0.08, 0.2, 0.25

LINK_FAULTS_SHARE, WITHOUT_POLLS_SHARE = 0.4, 0.25

QUOTAS_SHARE = 0.25
"""Of the runs have quotas for prefixes."""

CROWD_SHARE = 0.5
#: The share of runs with a client that fills the backlog of proposals.
GREEDY_SHARE = 0.04
"""Of the runs without lasting faults or rot have a crowd of readers."""

DAY_SECONDS = 86400.0
HEAVY_SHARE = 0.15
"""Of the runs without other special faults: large values on slow links."""


@dataclass(slots=True)
class Plan:
    """Times in virtual seconds."""

    size: int = 3
    seconds: float = 12.0
    """How long faults happen and clients work."""
    quiet_seconds: float = 12.0
    """How long the cluster has, without faults, to elect a leader and agree."""
    faults: tuple[str, ...] = ()
    fault_interval: float = 1.5
    peace_seconds: float = 0.0
    """How long nothing goes wrong: a cluster takes more than a second to be up."""
    network: NetworkConditions = field(default_factory=NetworkConditions)
    disk: DiskSpeed = field(default_factory=DiskSpeed)
    clock_skew: float = 0.0
    """Clocks run at 1 - skew .. 1 + skew."""
    snapshot_count: int = 1000
    """Entries after which the log is released."""
    snapshot_catchup: int = 5
    """Entries that are kept then for followers that lag a little."""
    snapshot_seconds: float = 0.2
    """What the transfer of a snapshot takes besides the delay of a message."""
    spare_log_bytes: int = 0
    """Log that a leader keeps for followers that answer, beyond the above."""
    checkpoint_seconds: float = 1.0
    """Between records of how long leases have left; so short that they happen within a run."""
    receipts: int = 100
    """Writers whose last write the members remember."""
    pre_vote: bool = True
    strict_reconfig: bool = False
    priorities: tuple[int, ...] = ()
    """--leader-priority of the first hosts; the others have the default."""
    without_polls: tuple[int, ...] = ()
    """The hosts that run without fast elections, as with --pre-vote=false."""
    holder: bool = False
    """Whether a further client renews leases at deposed leaders."""
    clients: int = 3
    greedy: int = 0
    """Further clients, which keep many large Puts in flight."""
    think_seconds: float = 0.3
    beat_seconds: float = 0.0
    """Clients act at multiples of this, so that members get requests in batches; 0 is any time."""
    value_bytes: int = 0
    """What values have at most, beside the number that tells them apart."""
    keys: int = 4
    watchers: int = 2
    compaction: bool = False
    sweep_keys: int = 2
    """Keys that a sweep looks at before it pauses."""
    sweep_pause: float = 0.01
    page: int = 1000
    """Keys that a long read or write handles in a step."""
    step_seconds: float = READ_SLICE_S
    """How long a step takes at most; others have their turn when one has taken `READ_SLICE_S`."""
    pauses: float = 0.0
    """The share of commands, and of steps in them, after which applying pauses."""
    large_changes: int = LARGE_CHANGES
    """A write with more changes is shown by the leader first; never below `page`."""
    readers: int = 0
    """Clients that read old revisions all the time."""
    crowd: bool = False
    """Whether many readers call each member that enters another state."""
    batches: bool = False
    """Whether members gather their messages, and hold some back, as real ones do."""
    iteration_seconds: float = 0.0
    """How long an iteration of a member's loop takes at most; with 0 inputs come one by one."""
    curses: float = 0.0
    """The share of calls that raise while the server works on them."""
    patience: tuple[float, ...] = (2.0,)
    """Deadlines that clients choose from."""
    membership: bool = False
    users: tuple[str, ...] = ()
    """Auth is turned on, and clients are these users."""
    token_seconds: int = 300
    """How long an unused token lives."""
    quota_bytes: int = 0
    """What the store's file may have before the alarm, some 60 kB at first; 0 is no limit."""
    prefix_quotas: bool = False
    """Whether root sets quotas for prefixes."""
    wall_skew: float = 0.0
    """Seconds by which the time of day of a process is wrong at most."""
    wrong_clock: float = 0.0
    """Seconds by which the time of day of one member is wrong now and then, beside the above."""
    disaster: bool = False
    """Whether all members but one are lost in the end (--force-new-cluster)."""
    autopilot: bool = False
    """Whether hosts lose their data, die, leave and arrive, and only the members react."""
    rollout: bool = False
    """Whether members of the old release are upgraded, and taken back."""
    remove_dead_after: float = 0.0
    min_members: int = 3
    """The flags of these names."""
    max_learners: int = 2
    learner_losses: float = 0.0
    """The share of new learners whose machines go away for good."""
    lasting: tuple[str, ...] = ()
    """How a minority is broken for good once the passing faults are over; out of LASTING."""
    rot: bool = False
    """Whether a stored value changes on a running member."""
    compare_seconds: float = 0.0
    """Between two rounds in which the leader compares the members' data; 0 for none."""
    variety: bool = False
    """Whether each member draws its own flags at each start (`variety.py`)."""
    weights: dict[str, float] = field(default_factory=dict)
    """How often clients do what, by name of the operation."""


def draw_plan(rng: Random) -> Plan:
    """A random mix."""
    kinds = rng.sample(FAULTS, rng.choice((1, 2, 3, 5, len(FAULTS))))
    pre_vote = rng.random() < 0.8
    wrong_clock = rng.choice((0.0, 0.0, 0.0, 0.0, -DAY_SECONDS, -3600.0, 3600.0, DAY_SECONDS))
    plan = Plan(
        size=rng.choice((3, 3, 3, 5)),
        seconds=rng.choice((6.0, 9.0, 12.0)),
        faults=tuple(sorted(kinds)),
        fault_interval=rng.choice((1.0, 3.0, 6.0)),
        peace_seconds=rng.choice((0.0, 3.0, 3.0)),
        network=_draw_network(rng),
        disk=_draw_disk(rng),
        # Without pre-votes a member whose log is old and whose clock is fast keeps the others
        # from electing anybody, for longer than the quiet phase may be.
        clock_skew=rng.choice((0.0, 0.02, 0.2 if pre_vote else 0.02)),
        snapshot_count=rng.choice((5, 20, 1000)),
        snapshot_catchup=rng.choice((0, 5, 50)),
        spare_log_bytes=rng.choice((0, 1000, ENOUGH_LOG_BYTES)),
        pre_vote=pre_vote,
        clients=rng.choice((2, 3, 5)),
        think_seconds=rng.choice((0.02, 0.1, 0.3)),
        beat_seconds=rng.choice((0.0, 0.0, 0.2)),
        value_bytes=rng.choice((0, 0, 100, 1000)),
        keys=rng.choice((2, 4, 8)),
        watchers=rng.choice((1, 2, 3)),
        compaction=rng.random() < 0.5,
        sweep_keys=rng.choice((1, 2, 100)),
        sweep_pause=rng.choice((0.0, 0.01, 0.3, 3.0)),
        page=rng.choice((1, 2, 3, 1000)),
        step_seconds=rng.choice((READ_SLICE_S, 10 * READ_SLICE_S)),
        readers=rng.choice((0, 1, 1, 2)),
        curses=rng.choice((0.0, 0.0, 0.05, 0.3)),
        patience=rng.choice(((2.0,), (0.3, 2.0), (1.0, 12.0))),
        membership=rng.random() < 0.3,
        users=rng.choice(((), (), ("u1",), ("u1", "u2"))),
        token_seconds=rng.choice((2, 300)),
        quota_bytes=rng.choice((0, 0, 0, 0, 80_000, 100_000)),
        wall_skew=rng.choice((0.0, 0.1, 5.0)),
        wrong_clock=wrong_clock,
        disaster=rng.random() < 0.1,
        weights=_draw_weights(rng)
        | {"time": rng.choice((0.5, 3.0) if wrong_clock else (0.0, 0.5))},
    )
    if rng.random() < AUTOPILOT_SHARE:
        _leave_to_itself(plan, rng)
    plan.rollout = rng.random() < ROLLOUT_SHARE
    if rng.random() < EVEN_SHARE:
        plan.size = rng.choice((2, 4))
        plan.wrong_clock *= plan.size > 2  # of two clocks neither is a majority
    if rng.random() < DISK_FAULTS_SHARE:
        # Among many kinds a failed write is rarely followed by a loss of power.
        others = ("failing disk", "crash all") if plan.fault_interval == 1.0 else plan.faults
        plan.faults = (*others, *DISK_FAULTS)
    plan.pauses = rng.choice((0.0, 0.1, 0.5))
    plan.large_changes = plan.page
    if plan.autopilot:
        plan.max_learners = rng.choice((1, 1, 2))
        plan.learner_losses = rng.choice((0.0, 0.7, 0.7))
    elif rng.random() < LASTING_SHARE:
        _break_for_good(plan, rng)
    elif rng.random() < ROT_SHARE:
        _let_rot(plan)
    elif rng.random() < HEAVY_SHARE:
        _make_heavy(plan, rng)
    # Lasting faults and rot have clients whose writes must succeed.
    plan.prefix_quotas = not (plan.lasting or plan.rot) and rng.random() < QUOTAS_SHARE
    if rng.random() < LINK_FAULTS_SHARE:
        # Among many kinds a deposed leader rarely lives long.
        others = plan.faults if rng.random() < 0.6 else ("firewall", "pause leader")
        plan.faults = (*others, *LINK_FAULTS)
        plan.holder = not plan.users
    if rng.random() < WITHOUT_POLLS_SHARE:
        plan.without_polls = tuple(
            rng.sample(range(1, plan.size + 1), rng.randint(1, plan.size - 1))
        )
    if not (plan.lasting or plan.rot) and rng.random() < CROWD_SHARE:
        _crowd(plan, rng)
    plan.batches = rng.random() < 0.7
    plan.iteration_seconds = rng.choice((0.0, 0.0005, 0.002))
    # Its 3 MB at a time would use up a quota, or the time that a slow link has for healing.
    has_bounds = plan.lasting or plan.rot or plan.quota_bytes or plan.prefix_quotas
    plan.greedy = int(not (has_bounds or plan.network.bandwidth) and rng.random() < GREEDY_SHARE)
    return plan


def _crowd(plan: Plan, rng: Random) -> None:
    """Have a crowd read; often at members that serve and need snapshots, unlike restarted ones."""
    plan.crowd = True
    if not plan.autopilot and rng.random() < 0.4:
        plan.snapshot_count, plan.snapshot_catchup, plan.spare_log_bytes = 5, 0, 0
        plan.faults, plan.peace_seconds = ("partition", "isolate leader", "pause"), 3.0
        plan.fault_interval = min(plan.fault_interval, 3.0)


def _make_heavy(plan: Plan, rng: Random) -> None:
    """Have large values, slow links between members, and many writes of several keys."""
    plan.value_bytes, plan.quota_bytes = 50_000, 0
    plan.network.bandwidth = rng.choice((1e6, 1e7))
    plan.think_seconds = max(plan.think_seconds, 0.1)
    plan.page, plan.large_changes, plan.pauses = 1, 1, 0.5
    plan.weights |= {"txn": 3.0, "get": 3.0}


def _break_for_good(plan: Plan, rng: Random) -> None:
    """Have a minority stay broken, and nothing else keep the others from serving."""
    plan.lasting = rng.choice((LASTING, LASTING, ("hung log",)))
    plan.size, plan.seconds, plan.peace_seconds = max(plan.size, 3), LASTING_UNTIL, 0.0
    plan.membership = plan.disaster = plan.rollout = False
    plan.users, plan.quota_bytes, plan.curses = (), 0, 0.0
    plan.weights |= {"alarm": 0.0, "move": 0.0}
    # Without pre-votes a member that is cut off one way may disturb the others for ever.
    plan.pre_vote = True
    plan.clients, plan.think_seconds, plan.readers = 2, 0.5, 0
    if rng.random() < 0.4:
        plan.priorities = tuple(rng.choice((0, 1, 2)) for _ in range(plan.size))
        plan.quiet_seconds = 20.0  # members of priority 0 campaign late


def _let_rot(plan: Plan) -> None:
    """Have members need snapshots often, and most clients leave the rotten key alone."""
    plan.rot, plan.users, plan.readers = True, (), 0
    plan.snapshot_count, plan.snapshot_catchup, plan.spare_log_bytes = 5, 0, 0
    plan.faults, plan.fault_interval = (*plan.faults, "crash", "partition"), 1.0


def _leave_to_itself(plan: Plan, rng: Random) -> None:
    """Have the members look after the cluster, which needs more time than other runs take."""
    plan.autopilot, plan.membership, plan.disaster = True, False, False
    # While members are lost there may be no majority of clocks that could tell the wrong one.
    plan.wrong_clock = 0.0
    plan.seconds, plan.quiet_seconds = 20.0, 30.0
    plan.remove_dead_after = rng.choice((0.0, 1.5, 3.0))
    plan.min_members = rng.choice((1, 3))
    if rng.random() < 0.5:
        # The log behind a snapshot has to be there when it arrives at last.
        plan.snapshot_seconds, plan.spare_log_bytes = 2.5, ENOUGH_LOG_BYTES


def _draw_weights(rng: Random) -> dict[str, float]:
    often = {name: rng.choice((0.2, 1.0, 3.0)) for name in ("get", "delete", "txn", "lease")}
    often["put"] = rng.choice((1.0, 3.0))
    rare = {name: rng.choice((0.0, 0.0, 1.0)) for name in ("alarm", "downgrade", "move")}
    often["compact"] = rng.choice((0.3, 3.0))
    return often | rare


def _draw_network(rng: Random) -> NetworkConditions:
    return NetworkConditions(
        delay=rng.choice((0.001, 0.01)),
        jitter=rng.choice((0.001, 0.01, 0.1)),
        straggler=rng.choice((0.0, 0.0, 0.02)),
        straggler_delay=rng.choice((0.5, 2.0)),
        loss=rng.choice((0.0, 0.0, 0.01, 0.1)),
        duplication=rng.choice((0.0, 0.0, 0.05)),
    )


def _draw_disk(rng: Random) -> DiskSpeed:
    return DiskSpeed(
        sync=rng.choice(((0.0005, 0.002), (0.001, 0.02), (0.01, 0.1))),
        commit=rng.choice(((0.005, 0.02), (0.05, 0.3))),
        at_once=rng.choice((0.0, 0.5, 1.0)),
    )
