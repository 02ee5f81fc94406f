"""Random requests of the v3 API, and everything that a client can see of their result."""

from contextlib import suppress
from random import Random

from pykvd.api.v2.records import PREFIX
from pykvd.client import Client, EtcdError, txn
from pykvd.client.errors import Compacted


class Load:
    """Sends one random request at a time; the server may refuse it or be gone."""

    def __init__(self, rng: Random, ttls: tuple[int, ...] = (3000, 9000)) -> None:
        self._rng = rng
        self._ttls = ttls
        self._leases = [0]
        self._revision = 1

    def step(self, client: Client, timeout: float = 5, *, compacts: bool = True) -> None:
        rng = self._rng
        key, other = sorted(f"k{number:02}" for number in rng.sample(range(40), 2))
        value = rng.randbytes(rng.choice((0, 10, 10, 3000)))
        lease = rng.choice((0, rng.choice(self._leases))) or None
        draw = rng.random()
        with suppress(EtcdError):
            if draw < 0.5:
                self._revision = client.put(key, value, lease=lease, timeout=timeout).revision
            elif draw < 0.6:
                client.delete(key, rng.choice((None, other)), timeout=timeout)
            elif draw < 0.8:
                change = client.txn().when(txn.version(key) > 1)
                change.then(txn.delete(key), txn.put(other, value, lease=lease))
                change.otherwise(txn.put(other, ""), txn.put(key, value)).commit(timeout=timeout)
            elif draw < 0.9:
                self._leases.append(rng.getrandbits(62) + 1)
                client.lease(rng.choice(self._ttls), id=self._leases[-1], timeout=timeout)
            elif draw < 0.97 and len(self._leases) > 1:
                ended = self._leases.pop(rng.randrange(1, len(self._leases)))
                client.existing_lease(ended, timeout=timeout).revoke(timeout=timeout)
            elif compacts:
                client.compact(max(1, self._revision - rng.randrange(20)), timeout=timeout)


def visible(client: Client, revision: int) -> dict[object, object]:
    """The keys at each revision up to `revision` that is not compacted, and the leases."""
    found: dict[object, object] = {}
    with suppress(Compacted):
        for each in range(revision, 0, -1):
            found[each] = client.range("", prefix=True, revision=each).kvs
    for lease in client.leases():
        info = client.existing_lease(lease).info(keys=True)
        if not any(key.startswith(PREFIX) for key in info.keys):
            found["lease", lease] = info.granted_ttl, sorted(info.keys)
    return found


def revision_of(client: Client) -> int:
    return client.range("-").revision
