"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "client.services.saving import WRITEBACK_BYTES": "common.pacing import WRITEBACK_BYTES",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    "tests/integration/client/test_watch.py::test_compaction_while_cut_off": (
        "a watch that has failed raises its error again, instead of claiming to be closed"
    ),
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # Its list of all parameters with a path lacks the new function.
    ("tests/integration/pykvctl/test_tilde.py", '"prune.place"', ', "retire.place"'),
]
