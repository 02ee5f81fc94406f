"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "catalog().histories": "catalog().timelines",
    "match='changed meanwhile": "match='changed during the revert",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    f"tests/integration/client/test_names.py::test_a_pair_of_names[{server}-{what}-below]": (
        "a queue warns when it takes another queue's item"
    )
    for server in ("pykvd", "etcd")
    for what in ("queue", "pqueue")
} | {
    "tests/integration/pykvctl/test_hints.py::"
    f"test_a_restore_without_a_cluster_says_what_it_has_made[{line}]": (
        "on a terminal, the hint replaces the warning about several members"
    )
    for line in ("snapshot restore s.db", "backup restore archive --latest")
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = []
