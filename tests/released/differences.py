"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # As in today's test: on a busy machine the stuck member would lose its last log line.
    (
        "tests/integration/pykvctl/test_first_process.py",
        "process.STUCK_S = start, stop, 1",
        "; from pykvd.common.logs import background; background.WAIT_S = 60",
    ),
]
