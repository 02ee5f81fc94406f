"""What each page of the Python reference holds."""

from typing import NamedTuple


class Page(NamedTuple):
    """A page of docs/reference."""

    title: str
    #: Public modules and names. A name that several pages offer goes to the first of them.
    names: str
    introduction: str


#: The types that the signatures of CALL_PAGES leave out, by argument; `_CALLS` tells them.
COMMON_TYPES = {
    "key": "Data",
    "value": "Data",
    "name": "Data",
    "end": "Data",
    "lease": "HasId | int",
    "endpoint": "str",
    "ttl": "Duration",
    "timeout": "Duration",
}
CALL_PAGES = ("client.md", "asyncio.md", "transactions.md")

_CALLS = """\
[Client](../client.md) is the guide. A signature leaves out the result None, and a type that the
default or this table shows. These arguments mean the same in every call:

| argument | meaning |
| --- | --- |
| `key`, `value`, `name` | [`Data`](transactions.md#data): bytes, or text that is sent as UTF-8 |
| `end` | `Data`: the first key after a range; `""` for all keys from `key` on |
| `prefix=True` | all keys that begin with `key` |
| `revision` | read the keys as they were at this revision; 0 for now |
| `serializable` | read the member's local state, which needs no leader but may be outdated |
| `keys_only` | leave the values out |
| `prev_kv` | also return the previous keys and values |
| `lease` | a lease, or its id |
| `endpoint` | the address of the member to call; by default any of the client's |
| `ttl` | a `Duration`: the time to live. It is rounded up to whole seconds, and the least is 2 s |
| `timeout` | a `Duration`. `None` is the client's timeout, or no limit for a lock, item or event |

A [`Duration`](transactions.md#duration) is a number of seconds, or a `timedelta`.

Besides the [errors](errors.md) that its entry names, a call to a server can raise these:

| exception | cause |
| --- | --- |
| `TypeError`, `ValueError` | an argument is wrong; nothing was sent |
| [`Unavailable`](errors.md#unavailable) | no server could carry out the call in time |
| [`AuthFailed`](errors.md#authfailed), [`UserEmpty`](errors.md#userempty) | a wrong or no login |
| [`PermissionDenied`](errors.md#permissiondenied) | no role of the user allows the call |
| [`ClientClosed`](errors.md#clientclosed) | the client was closed |
| [`NoSpace`](errors.md#nospace) | a write would exceed a quota |
| [`LeaseNotFound`](errors.md#leasenotfound) | the given `lease` has ended |
| [`Compacted`](errors.md#compacted) | the given `revision` is gone |
| [`FutureRevision`](errors.md#futurerevision) | the given `revision` does not exist yet |
| [`KeyNotFound`](errors.md#keynotfound) | `ignore_value` or `ignore_lease` found no key |
| [`TooManyOps`](errors.md#toomanyops) | a transaction exceeds `--max-txn-ops` |
| [`DuplicateKey`](errors.md#duplicatekey) | a transaction writes a key twice |"""

PAGES = {
    "errors.md": Page(
        "Errors of the client",
        "pykvd.client.errors",
        "These are the classes of `pykvd.client.errors`. An `EtcdError` has the gRPC code of its "
        "base unless its entry names another. "
        "[Connections and errors](../connections.md#errors-and-when-to-retry) is the guide.",
    ),
    "results.md": Page(
        "Results",
        "pykvd.client.values",
        "Both clients return these immutable values, which are in `pykvd.client.values`.",
    ),
    "transactions.md": Page(
        "Conditions and operations",
        "pykvd.client.txn",
        "These are the parts of a [transaction](../client.md#transactions). Their arguments are "
        "those of the [client's methods](client.md).",
    ),
    "transports.md": Page(
        "Transports",
        "pykvd.client.transport pykvd.client.wire.grpcio.GrpcioTransport "
        "pykvd.client.wire.endpoint.Endpoint",
        "A transport carries a client's calls. You need these only for `Client(transport=...)`, "
        "which takes `GrpcioTransport` or any other implementation of [`Transport`](#transport). "
        "That entry shows a wrapper and a mock. `pykvd.client.transport` also has the classes for "
        "asyncio.\n\n"
        "Your own transport, subclass or wrapper sees etcd's methods. Set `carries_any_method = "
        "True` on it to have its writes "
        "[applied once](../guarantees.md#exactly-once-writes-on-retry); "
        "they then call `/pykvdpb.Writes/Put` and its siblings.",
    ),
    "client.md": Page(
        "The blocking client",
        "pykvd.connect pykvd.connect_async pykvd.client.Client pykvd.client",
        _CALLS,
    ),
    # It gets those names of client.md that begin with `Async`.
    "asyncio.md": Page(
        "The asyncio client",
        "",
        "`AsyncClient` and its objects have the methods, attributes, arguments and errors of the "
        "[blocking client](client.md). This page has only the differences. These hold "
        "everywhere:\n\n"
        "- `pykvd.client` exports an `Async` class wherever it exports the blocking one.\n"
        "- `with` is `async with`, `for` over a watch or another stream is `async for`, and a task "
        "takes the place of a thread.\n"
        "- The functions that you pass to `lead`, `schedule`, `stm` and `work` are coroutine "
        "functions.\n"
        "- `lease`, `register`, `mirror`, `settings` and `watch` return an "
        "[`AwaitableContext`](client.md#awaitablecontext): await it, or enter it with "
        "`async with`.",
    ),
    "configuration.md": Page(
        "Configuration",
        "pykvd.config.Config pykvd.config.member pykvd.config.clustering pykvd.config.operation "
        "pykvd.config.backup pykvd.config.security pykvd.config",
        "[Server options](flags.md) lists the keyword arguments and attributes of `Config`. "
        "[Embedding](../embedding.md#options) has an example.",
    ),
    "embedding.md": Page(
        "Servers in a program",
        "pykvd.open pykvd.open_async pykvd.serve pykvd.serve_cluster pykvd pykvd.embed "
        "pykvd.embedded.background pykvd.embedded.cluster pykvd.logs.open_log pykvd.cli.main",
        "[Embedding](../embedding.md) is the guide. `pykvd.__version__` is the release, as text.",
    ),
    "backups.md": Page(
        "Backups from Python",
        "pykvd.backup",
        "These are the commands of [`pykvctl backup`](../backups.md). `place` is a directory or "
        "the URL of an object store, and `key_file` is the server's `--backup-key-file`. Every "
        "function with a `place` raises [`ArchiveError`](#archiveerror) if it cannot use it.",
    ),
    "testing.md": Page(
        "pytest fixtures", "pykvd.testing.plugin", "[Testing](../testing.md) is the guide."
    ),
    "proxies.md": Page(
        "Proxies in a program",
        "pykvd.proxy.grpc.GrpcProxy pykvd.proxy.upstream.Upstream pykvd.proxy.forwarding.Forwarder",
        "[Proxies](../proxies.md) is the guide.",
    ),
}

#: Names without an underscore that only pykvd and pytest use, as a regular expression.
INTERNAL = r"""(?x)
    [A-Z] | pytest_\w+ | \w+\.of
    | check_minutes | check_place | commit | decode | from_status | parse_age | previous | quick
    | reads_only | txn_result
    | (Async)?(Watch|Mirror|Settings|Registration)\.start
    | Server\.(network|workers)_type | Times\.keepalive
    | GrpcProxy\.(cache|listener|namespace|watches) | Forwarder\.(connected|forget)
"""
