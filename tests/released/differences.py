"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    # A mirror no longer replays the history of a source with another cluster ID.
    "copying all keys at its revision {reached}, and following": (
        "deleting those that the source has deleted since revision {reached}"
    ),
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    "tests/integration/pykvctl/test_mirror_copies.py"
    "::test_prune_keeps_a_key_that_is_written_after_it_was_listed": (
        "its source has no key under the prefix, and --prune then deletes nothing"
    ),
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = []
