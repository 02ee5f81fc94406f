"""Job queues, as plans (see `core.steps`) that the blocking and the asyncio client both run.

All keys of the queue NAME lie under `NAME#/`; `layout` lists them. A job's payload stays in
`job/ID`. Its state is shown by the folder that holds one small key, the job's *marker*. Each change
of state is one transaction that moves the marker, by deleting it and putting it elsewhere:

| from    | event                                 | to                   | module         |
| ------- | ------------------------------------- | -------------------- | -------------- |
|         | put                                   | ready, or delayed    | `producing`    |
| delayed | its time comes                        | ready                | `upkeep`       |
| ready   | a worker takes it                     | running              | `taking`       |
| ready   | `get` takes it                        | gone                 | `taking`       |
| running | it succeeds                           | gone, or a result    | `endings`      |
| running | it fails, or is given back            | ready, or delayed    | `endings`      |
| running | its last attempt fails                | failed (dead letter) | `endings`      |
| running | it ends after its name was put again  | ready, or delayed    | `endings`      |
| running | its worker's lease has ended          | ready, or delayed    | `upkeep`       |
| failed  | `put_back`                            | ready, as a new job  | `dead_letters` |
| any     | `cancel`, `clear`                     | gone                 | `removal`      |

Two rules make the moves safe:

1. A move compares the revision of the marker that it moves, so only one of two rival moves applies.
2. Each worker has a key with a lease. While that key exists, no other worker moves the markers of
   its running jobs. So one comparison of that key is enough for a write that deletes many finished
   jobs and takes as many new ones.

Tools such as `undo` and `import` know nothing of markers. So a marker without a job is dropped, and
a job without a marker is made ready. `adoption` takes over what releases up to 0.15.0 have stored.
"""
