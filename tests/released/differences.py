"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "node.config import THIS_MACHINE, Machine, NodeConfig": (
        "node.config import NodeConfig\n"
        "from pykvd.cluster.node.machine import THIS_MACHINE, Machine"
    ),
    "node.config import THIS_MACHINE": "node.machine import THIS_MACHINE",
    "node.config import Machine": "node.machine import Machine",
    "feature_level import LeaseComparison": "lease_comparison import LeaseComparison",
    "status import ANSWER_DROPPED, FINAL_REFUSALS": (
        "etcd.errors import FINAL_REFUSALS\nfrom pykvd.common.status import ANSWER_DROPPED"
    ),
    "logs import repeats": "logs import progress as repeats",
    "receipts import SMALL_BYTES": "receipts import SMALL_RECEIPT_BYTES as SMALL_BYTES",
    'long_reads, "SMALL_BYTES': 'long_reads, "UNRESERVED_ANSWER_BYTES',
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    "tests/integration/pykvctl/test_terminal.py::test_others_get_what_pipes_get"
    f"[('NO_COLOR', '1')-{line}]": "on a terminal, NO_COLOR now keeps the layout"
    for line in ("history os/name", "diff 2 0", "tree", "--help", "help get")
} | {
    "tests/integration/client/test_semaphores.py::"
    "test_a_holder_of_a_name_below_is_not_said_to_have_another_n": "the two are independent now",
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # A key's history now comes from the server's index, for which this fake server has no answer.
    (
        "tests/integration/pykvctl/test_odd_servers.py",
        '[SHORT, "history", "k"',
        ', "--prefix"',
    ),
    # This test tries every method of today's client, and needs a value for `save_snapshot`.
    ("tests/unit/client/test_any_argument.py", '"values": ["v"],', ' "path": "/dev/null",'),
    # A race of this test: it keeps one child of a span, and a write that fetches a ticket has two.
    (
        "tests/integration/daemon/test_client_spans.py",
        "each.name for each in scope.spans",
        ' if each.name != "pykvdpb.Writes/Begin"',
    ),
    # These programs get new warnings: one cannot open streams, and one waits for its own lock.
    ("tests/integration/pykvctl/test_http_proxy.py", '".*multi-threaded.*', "|under gevent"),
    (
        "tests/integration/embedding/test_host_process.py",
        "frozen.stop() if {at_first} else frozen.start()",
        '; import warnings; warnings.filterwarnings("ignore", "this thread or task waits")',
    ),
    # `lease grant` now takes units, and refuses only what is no whole number of seconds.
    ("tests/integration/pykvctl/test_hints.py", '"lease grant 10s', "1ms"),
    # The hint now has the leader's URL in place of the word.
    (
        "tests/integration/pykvctl/test_for_people.py",
        r'--endpoints=URL\r\n"',
        '.replace(b"URL", cluster.leader().url.encode())',
    ),
]
