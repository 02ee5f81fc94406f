"""Job queues, as plans (see `core.steps`) that the blocking and the asyncio client both run.

All keys of the queue NAME lie under `NAME#/`; `layout` lists them, and defines a job's *marker*.
Each change of state is one transaction that moves the marker. `endings` has the table of all ways
in which an attempt can end.

A producer may give a job a name. A later `put` with the same name *updates* that job instead of
adding another. A worker *gives back* a job by making it wait again without counting an attempt.

| from    | event                                 | to                   | module         |
| ------- | ------------------------------------- | -------------------- | -------------- |
|         | put                                   | ready, or delayed    | `producing`    |
| delayed | its time comes                        | ready                | `upkeep`       |
| ready   | a worker takes it                     | running              | `taking`       |
| ready   | `get` takes it                        | gone                 | `taking`       |
| running | it succeeds                           | gone, or a result    | `endings`      |
| running | it fails, or is given back            | ready, or delayed    | `endings`      |
| running | its last attempt fails                | failed (dead letter) | `endings`      |
| running | it was updated, and its attempt ends  | ready, or delayed    | `endings`      |
| running | its worker's lease has ended          | ready, or delayed    | `upkeep`       |
| failed  | a program calls `put_back`            | ready                | `putting_back` |
| any     | `cancel`, `clear`                     | gone                 | `removal`      |

Two rules make the moves safe:

1. A move compares the revision of the marker that it moves, so only one of two rival moves applies.
2. Each worker has a key with a lease. While that key exists, no other worker moves the markers of
   its running jobs. So one comparison of that key is enough for a write that deletes many finished
   jobs and takes as many new ones. A running job may still be deleted, by `cancel` or by a worker
   whose earlier attempt has succeeded late (`removal`); deleting it again does no harm.
   Only a job without a name ends in that write, since a name may have got a new value.

Commands such as `pykvctl undo` and `pykvctl import` write keys without regard to markers. So
workers delete a marker that has no payload, and give a new marker to a payload that has none.
`conversion` moves the jobs of releases up to 0.15.0, and the keys of an inbox, into this layout.
"""
