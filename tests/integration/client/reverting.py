"""Keys to revert, and writes that come between the steps of a revert."""

from pykvd.client.history.guarded_writes import GuardedWrites

MANY = {b"%03d" % number: b"good" for number in range(400)}


def values(db):
    return {kv.key: kv.value for kv in db.range("", prefix=True)}


def now(db):
    return db.range("k").revision


def spoil(db, data=MANY):
    """Returns the last good revision."""
    db.put_many(data)
    good = now(db)
    db.put_many(dict.fromkeys(data, "bad"))
    return good


def before_second_write(monkeypatch, action):
    commit, batches = GuardedWrites._commit, []

    def interfering(writer, batch):
        batches.append(batch)
        if len(batches) == 2:
            action()
        return commit(writer, batch)

    monkeypatch.setattr(GuardedWrites, "_commit", interfering)
