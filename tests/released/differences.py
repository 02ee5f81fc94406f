"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "pykvd.common.dialling": "pykvd.common.sockets.dialling",
    "pykvd.common.racing": "pykvd.common.sockets.racing",
    "pykvd.common.resolving": "pykvd.common.sockets.resolving",
    "pykvd.common.unix_sockets": "pykvd.common.sockets.unix_sockets",
    "pykvd.common.hostport": "pykvd.common.sockets.hostport",
    "pykvd.common.errors": "pykvd.common.etcd.errors",
    "pykvd.common.methods": "pykvd.common.etcd.methods",
    "pykvd.common.keyrange": "pykvd.common.etcd.keyrange",
    "pykvd.common.protowire": "pykvd.common.etcd.protowire",
    "pykvd.common.nesting": "pykvd.common.etcd.nesting",
    "pykvd.common.durable": "pykvd.common.files.durable",
    "pykvd.common.oserrors": "pykvd.common.files.oserrors",
    "pykvd.common.held": "pykvd.common.files.pinned_paths",
    "Holder": "Pins",
    "pykvd.client.services.watch_multiplexer": "pykvd.client.core.watch_multiplexer",
    "pykvd.client.services.watching": "pykvd.client.core.watching",
    "pykvd.daemon.holdings": "pykvd.daemon.owned_locks",
    "expiring.hold": "expiring.write_with_leases",
    "from pykvd.common import methods": "from pykvd.common.etcd import methods",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = dict.fromkeys(
    (
        (
            "tests/integration/daemon/test_settings.py"
            "::test_settings_that_cannot_be_stored_fail_the_start"
        ),
        "tests/integration/pykvctl/test_bad_input.py::test_snapshots_that_cannot_be_written",
    ),
    "it knows the name of a temporary file, which now differs for each writer",
)
ACCEPTED[
    "tests/unit/client/test_errors.py::test_what_our_server_says_is_typed[Failure.OUT_OF_MEMORY]"
] = "it lists the server's private errors, and this new one is a plain Unavailable"

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    (  # a restore logs one more line
        "tests/integration/pykvctl/test_offline.py",
        'line.replace("etcdutl", "pykvctl") for line in stderr',
        ' if not line.startswith("without --initial-cluster")',
    ),
    (
        "tests/integration/pykvctl/test_snapshot.py",
        'if line and "Deprecated: " not in line',
        ' and "without --initial-cluster" not in line',
    ),
    (  # a failed block is counted in a private key also without `attempts`, for `claim.attempt`
        "tests/integration/client/test_queues.py",
        'view.count("q/", prefix=True) == view.count("__claims/", prefix=True)',
        " - 1",
    ),
]
