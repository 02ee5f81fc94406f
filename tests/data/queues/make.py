"""Record what a release writes for a queue with items in every state.

    PYTHONPATH=RELEASE python make.py

writes VERSION.jsonl here: a line for each revision, with each change as a key, its value (null for
a deletion), and the number of its lease (0 for none).
"""

import json
import threading
from contextlib import suppress
from itertools import groupby
from pathlib import Path

import pykvd

DAY = 86_400


def fail(queue, **options):
    with suppress(KeyError), queue.claim(blocking=False, **options):
        raise KeyError


def fill(client, queue, *priority):
    """Each item comes into its state while the earlier ones are hidden."""
    queue.put("dead letter", *priority)
    fail(queue, attempts=1)
    if hasattr(queue, "work"):
        stop = threading.Event()
        queue.put("dead letter with an error", *priority)
        queue.work(lambda _: stop.set() or 1 / 0, attempts=1, stop=stop)
    queue.put("delayed", *priority, delay=DAY)
    queue.put("failed once, delayed", *priority)
    fail(queue, attempts=5, retry_delay=DAY)
    queue.put("claimed", *priority)
    claims = [queue.claim(attempts=5, ttl=DAY)]
    claims[0].__enter__()
    queue.put("failed twice, given back", *priority)
    fail(queue, attempts=5)
    fail(queue, attempts=5)
    with (claim := queue.claim(attempts=5)):
        claim.give_back()
    claims.append(queue.claim(ttl=DAY))
    claims[1].__enter__()
    queue.put("failed without a limit", *priority)
    fail(queue)
    claims[1].give_back()
    queue.put_many(["waiting 1", "waiting 2"], *priority)
    client.txn().then(queue.put_operation("waiting 3", *priority)).commit()
    return claims


def main():
    with pykvd.serve(port=None) as server, server.client() as client:
        shop = client.namespace("/shop/")
        claims = fill(client, client.queue("plain")) + fill(shop, shop.queue("inner"))
        claims += fill(client, client.priority_queue("ranked"), 7)
        last = client.put("end", "").revision
        events, leases = [], [0]
        with client.watch("", prefix=True, start_revision=1) as watch:
            for event in watch:
                if event.revision == last:
                    break
                events.append(event)
                leases += {event.kv.lease} - set(leases)
        with Path(__file__).with_name(f"{pykvd.__version__}.jsonl").open("w") as out:
            for _, changes in groupby(events, lambda event: event.revision):
                rows = [_row(each, leases) for each in changes]
                print(json.dumps(rows), file=out)


def _row(event, leases):
    value = None if event.deleted else event.kv.value.decode()
    if value and '"host"' in value:
        value = json.dumps(json.loads(value) | {"host": "web1", "pid": 4711})
    return event.key.decode(), value, leases.index(event.kv.lease)


if __name__ == "__main__":
    main()
