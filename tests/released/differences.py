"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. If a program can notice the difference, docs/compatibility.md names it too.
ACCEPTED: dict[str, str] = {}
