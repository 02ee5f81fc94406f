r"""Takes over the queues that releases up to 0.15.0 have stored, or still store.

Those releases keep these keys for the *item* `NAME/ITEM`, whose value is the payload:

| key                                     | holds                                                |
| --------------------------------------- | ---------------------------------------------------- |
| `__claims/NAME/ITEM`, with a lease      | a worker has the item, or it is delayed              |
| `__delays/NAME/ITEM`, with a lease      | the item was put with a delay                        |
| `__claims/NAME/attempts/ITEM`           | the number of attempts, as this key's version        |
| `__claims/NAME/returns/ITEM`            | how many of those do not count, as its version       |
| `__claims/NAME/repeats/ITEM`            | a count that is no longer used                       |
| `__failed/NAME/ITEM/REVISION`           | the payload of a dead letter                         |
| `__failed/NAME\0errors/ITEM/REVISION`   | JSON about that dead letter's error                  |

The keys in the table are *helper keys*: *claims* and *delays*, which hide an item from workers, the
*counters* of attempts, and *old dead letters*. A client with a *namespace*, a prefix that it adds
to all keys, added it to the helper keys too. So for the queue `app/mail`, a claim may begin with
`__claims/app/mail/`, or with `app/__claims/mail/` if the client had the namespace `app/`. Each such
possible namespace is searched. A *full key* includes the namespace of the present client.

A worker *adopts* an item with one Txn, which deletes the item, if no *old worker* (one of those
releases) has claimed it, and writes a running job in today's `layout`. So old and new workers never
both run it. Items that are claimed or delayed, and old dead letters, stay where they are.

A *scan* lists the keys under `NAME/` to find the items. A queue adopts the keys whose ITEM an old
`put` has generated; with `inbox` it also adopts keys that programs have named themselves. A
*marker* is the small key that holds a job's state in today's layout.

`keys` has the forms of these keys, `access` the namespaces to search, and `cache` what a client
remembers between calls. `scanning`, `taking`, `removal` and `dead_letters` are the operations.
"""

from pykvd.client.queues.adoption.dead_letters import (
    OldDeadLetters,
    dead_letter_of,
    is_dead_letter,
    revival,
)
from pykvd.client.queues.adoption.keys import foreign_note, id_of, is_old_key, queue_name, time_of
from pykvd.client.queues.adoption.removal import cancel, clear
from pykvd.client.queues.adoption.scanning import NO_ITEMS, Scan, counts, probes, scan
from pykvd.client.queues.adoption.taking import OldItems

__all__ = [
    "NO_ITEMS",
    "OldDeadLetters",
    "OldItems",
    "Scan",
    "cancel",
    "clear",
    "counts",
    "dead_letter_of",
    "foreign_note",
    "id_of",
    "is_dead_letter",
    "is_old_key",
    "probes",
    "queue_name",
    "revival",
    "scan",
    "time_of",
]
