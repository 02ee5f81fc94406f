"""Clients that increment counters in a simulated cluster with faults."""

import asyncio
from collections import Counter

from pykvd.client import EtcdError
from tests.simulation.simulator.application import application
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.script import Script

CALLERS, FAULTS = 4, 4


class Counting:
    """Callers that increment one key, and refresh keys with a `ttl`."""

    def __init__(self, app, rng):
        self.app, self.rng = app, rng
        self.numbers, self.errors, self.puts = [], [], Counter()
        self.stopped = False

    async def call(self, key):
        client = self.app.client
        while not self.stopped:
            try:
                self.numbers.append(await client.increment("n", timeout=20))
                await client.put(key, "", ttl=3600, timeout=20)
                self.puts[key] += 1
            except EtcdError as error:
                self.errors.append(error)
            await asyncio.sleep(self.rng.uniform(0, 1.5))


def disturb(script, app, rng):
    """Break a member while it owes an answer, or kill all; then mend that."""
    member = rng.choice(script.members)
    script.until_exactly(lambda: member.node.writes.proposals.pending, seconds=2)
    script.run(rng.uniform(0, 0.006))
    fault = rng.choice(["kill", "kill", "kill all", "power", "freeze", "cut"])
    seconds = rng.choice([0.5, 3]) if fault == "kill all" else rng.choice([0.5, 12])
    if fault == "freeze":
        member.pause(seconds)
    elif fault == "cut":
        script.isolate(member)
    elif fault == "power":
        member.crash()
    else:
        for each in script.members if fault == "kill all" else [member]:
            app.kill(each)
    script.run(seconds)
    script.reconnect()
    for each in script.members:
        each.start()
    script.until(lambda: all(each.serving for each in script.members))
    # A connection to a host that lost its power is silent until the keepalive ends it.
    script.run(16 if fault == "power" else 1)


def count(seed, *, forgets=False):
    disk, network = DiskSpeed(sync=(0.002, 0.002)), NetworkConditions(0.001, 0.001)
    receipts = 1 if forgets else 100
    script = Script(seed=seed, disk=disk, network=network, snapshot_count=20, receipts=receipts)
    with script.__enter__()._exits, application(script, script.members) as app:
        script.until(lambda: all(each.node.applier.cluster.epoch for each in script.members))
        rng = script.world.rng_for("counting")
        counting = Counting(app, rng)
        callers = [app.start(counting.call(f"k{n}")) for n in range(CALLERS)]
        for _ in range(FAULTS):
            disturb(script, app, rng)
        counting.stopped = True
        script.until(lambda: all(each.done() for each in callers))
        assert not any(each.exception() for each in callers)

        numbers, errors = counting.numbers, counting.errors
        assert forgets or not errors, "a write raised"
        assert all(each.maybe_applied for each in errors)
        assert len(set(numbers)) == len(numbers), "an answer was given twice"
        versions = [app.do(app.client.get(key)).version for key in ("n", *counting.puts)]
        extra = sum(versions) - len(numbers) - counting.puts.total()
        assert 0 <= extra <= len(errors), "applied twice or never"
        assert int(app.do(app.client.get("n")).value) == versions[0] >= max(numbers)
        assert len(app.do(app.client.leases())) == len(counting.puts), "leases pile up"
        return len(errors)
