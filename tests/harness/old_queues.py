"""Writes the keys of a queue as releases up to 0.15.0 did.

`tests/data/queues` has what those releases really wrote.
"""

from itertools import count

from pykvd.client import create_revision, put

_numbers = count(1_700_000_000 * 10**9)


def item_key(queue, priority=None):
    """A new key of an item of the queue with this name."""
    time = next(_numbers)
    if priority is None:
        return b"%b/%d%015d" % (queue, time, 7)
    return b"%b/%05d/%d%015d/%d" % (queue, priority, time, 7, time)


def delayed(key, value, lease):
    """The operations that put an item, which is hidden until the lease ends."""
    return put(key, value), *(
        put(kind + key, "", lease=lease) for kind in (b"__claims/", b"__delays/")
    )


def claiming(client, key, lease):
    """The transaction by which a worker claims an item."""
    claim = b"__claims/" + key
    is_free = create_revision(key) > 0, create_revision(claim) == 0
    return client.txn().when(*is_free).then(put(claim, "", lease=lease))


def put_delayed(client, queue, value, priority=None):
    """With a blocking client, put an item that is delayed for a day; returns its key."""
    key = item_key(queue, priority)
    client.txn().then(*delayed(key, value, client.lease(86_400))).commit()
    return key
