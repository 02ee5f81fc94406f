"""Shared watches of a proxy in front of three members that are killed and restarted.

`PYKVD_WATCH_SEED` replays the requests of a run.
"""

import random
from contextlib import ExitStack

import pytest

from tests.conformance.history import Watched, Writer
from tests.conformance.watch_checks import KEYS, SEED, Watching, check, finish
from tests.harness import Client, WatchStream, wait_until
from tests.harness.server import memory_directory
from tests.harness.watching import is_progress
from tests.harness.ways import grpc_proxy
from tests.integration.cluster.cluster import QUICK, Cluster, ending

pytestmark = pytest.mark.long

#: Few, so that most watches are equal to others.
RANGES = ((b"k/", b"k0"), (KEYS[0], b""), (KEYS[1], KEYS[9]))


def check_progress(watching: Watching) -> None:
    """Progress is never ahead of an event, and never behind one or behind earlier progress."""
    promised: dict[int, int] = {}
    newest = 0
    for response in watching.stream.responses:
        if response.created:
            promised[response.watch_id] = 0
        elif is_progress(response):
            assert response.header.revision >= newest
            newest = response.header.revision
            promised = dict.fromkeys(promised, newest)
        elif response.events:
            assert response.events[0].kv.mod_revision > promised[response.watch_id]
            newest = max(newest, response.events[-1].kv.mod_revision)


def test_watches_through_a_proxy_survive_killed_and_restarted_members() -> None:
    rng = random.Random(SEED)
    with ExitStack() as stack:
        home = stack.enter_context(memory_directory())
        cluster = Cluster(home, ("n1", "n2", "n3"), QUICK)
        stack.enter_context(ending(cluster))
        cluster.start()
        cluster.leader()
        endpoints = ",".join(member.endpoint for member in cluster)
        proxy = stack.enter_context(grpc_proxy(home, f"--endpoints={endpoints}"))
        writer = Writer(stack.enter_context(Client(cluster["n1"].endpoint)), KEYS, rng)
        clients = [stack.enter_context(Client(proxy)) for _ in range(4)]
        streams = [Watching(stack.enter_context(WatchStream(client))) for client in clients]
        for step in range(900):
            writer.write()
            watching, victim = rng.choice(streams), cluster[("n2", "n3")[step // 150 % 2]]
            if rng.random() < 0.1:
                start = rng.choice((0, 0, max(2, writer.revision + rng.randrange(-20, 5))))
                watched = Watched(*rng.choice(RANGES), start)
                created = watching.stream.create(watched.request())
                start = start or created.header.revision + 1
                watching.watches[created.watch_id] = Watched(watched.key, watched.range_end, start)
            elif rng.random() < 0.3:
                watching.stream.ask_progress()
            if step % 150 == 50:
                victim.kill()
            elif step % 150 == 100:
                victim.start()
        finish(writer, streams)
        for watching in streams:
            assert not check(watching, writer)

            def reports_the_end(stream: WatchStream = watching.stream) -> bool:
                stream.ask_progress()
                return any(each.header.revision == writer.revision for each in stream.progress())

            wait_until(reports_the_end, "progress at the last revision", pause=0.1)
            check_progress(watching)
