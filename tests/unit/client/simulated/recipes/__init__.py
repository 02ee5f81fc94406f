"""For each recipe, what its workers do and what the manual promises them."""

from tests.unit.client.simulated.recipes import (
    barriers,
    claims,
    following,
    locks,
    neighbours,
    queues,
    schedules,
    standing,
    working,
    writes,
)

SCENARIOS = {
    "lock": locks.Locking,
    "election": locks.Electing,
    "queue get": queues.Getting,
    "queue claim": claims.Claiming,
    "priority get": queues.GettingByPriority,
    "priority claim": claims.ClaimingByPriority,
    "barrier": barriers.Waiting,
    "double barrier": barriers.Meeting,
    "lead": locks.Leading,
    "register": standing.Registering,
    "stm": standing.Counting,
    "mirror": following.Mirroring,
    "watch": following.Watching,
    "swap": writes.Swapping,
    "batch": writes.Batching,
    "undo": writes.Undoing,
    "semaphore": locks.Limiting,
    "named job": working.Naming,
    "neighbours": neighbours.Neighbouring,
    "work": working.Working,
    "schedule": schedules.Scheduling,
    "settings": following.Configuring,
}
