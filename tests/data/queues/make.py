"""Record what a release writes for a queue with jobs in every state.

    PYTHONPATH=RELEASE python make.py

writes VERSION.jsonl here: a line for each revision, with each change as a key, its value (null for
a deletion), and the number of its lease (0 for none).
"""

import json
import re
import threading
import time
from contextlib import suppress
from itertools import groupby
from pathlib import Path

import pykvd

DAY = 86_400
#: Subtracted from the times in keys and values, so that the recording begins with virtual time.
SHIFT = time.time_ns() - 1_700_000_000 * 10**9


def fail(queue, **options):
    with suppress(KeyError), queue.claim(blocking=False, **options):
        raise KeyError


def fill(client, queue, *priority):
    """Each job comes into its state while the earlier ones are hidden."""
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


def fill_with_names(queue):
    """From 0.16.0 on: several dead letters of one name, a result, and a job that is put again."""
    for value in ("older letter", "newer letter"):
        queue.put(value, name="failed")
        fail(queue, attempts=1)
    queue.put("done")
    queue.work(lambda _: "result", result_ttl=DAY, burst=True)
    queue.put("delayed", name="delayed", delay=DAY)
    queue.put("draft", name="claimed")
    (claim := queue.claim(ttl=DAY)).__enter__()
    queue.put("final", name="claimed")
    queue.put("waiting", name="waiting")
    return [claim]


def main():
    with pykvd.serve(port=None) as server, server.client() as client:
        shop = client.namespace("/shop/")
        claims = fill(client, client.queue("plain")) + fill(shop, shop.queue("inner"))
        claims += fill(client, client.priority_queue("ranked"), 7)
        if hasattr(pykvd.client, "GiveUp"):
            claims += fill_with_names(client.queue("named"))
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
    value = None if event.deleted else _shifted(event.kv.value.decode())
    if value and '"host"' in value:
        report, line_end, payload = value.partition("\n")
        fields = json.loads(report) | {"host": "web1", "pid": 4711}
        if "traceback" in fields:
            fields["traceback"] = re.sub(r'File "[^"]*/', 'File "', fields["traceback"])
        value = json.dumps(fields) + line_end + payload
    return _shifted(event.key.decode()), value, leases.index(event.kv.lease)


def _shifted(text):
    return re.sub(r"(?<!\d)[12]\d{18}", lambda found: str(int(found[0]) - SHIFT), text)


if __name__ == "__main__":
    main()
