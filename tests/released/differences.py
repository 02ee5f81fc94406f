"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = dict.fromkeys(
    (
        (
            "tests/integration/daemon/test_settings.py"
            "::test_settings_that_cannot_be_stored_fail_the_start"
        ),
        "tests/integration/pykvctl/test_bad_input.py::test_snapshots_that_cannot_be_written",
        "tests/unit/durability/test_durable.py::test_a_leftover_does_not_pass_on_its_mode",
        (
            "tests/unit/durability/test_files.py"
            "::test_an_old_certificate_is_gone_before_its_key_is_replaced"
        ),
        (
            "tests/unit/durability/test_files.py"
            "::test_a_rotated_log_is_removed_after_its_compressed_copy_is_synced"
        ),
        (
            "tests/unit/store/test_lease_file.py"
            "::test_a_file_that_cannot_be_written_is_removed_and_written_later"
        ),
    ),
    "it knows the name of a temporary file, which now differs for each writer",
)

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = []
