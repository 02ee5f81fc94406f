"""Makes the jobs that tests of the page Queues look at."""


def fail(queue, *payloads, **options):
    """Make a dead letter of each payload, and of each job that is waiting already."""

    def handler(job):
        raise ValueError(job.value.decode())

    for payload in payloads:
        queue.put(payload, **options)
    queue.work(handler, attempts=1, burst=True, store_messages=True)
