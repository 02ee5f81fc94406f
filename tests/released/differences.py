"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}. The
#: words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "pykvd.client.cancellation": "pykvd.client.services.cancellation",
    "pykvd.client.engine": "pykvd.client.core.engine",
    "pykvd.client.methods": "pykvd.client.core.methods",
    "pykvd.client.paging": "pykvd.client.services.paging",
    "pykvd.client.pool": "pykvd.client.core.pool",
    "pykvd.client.requests": "pykvd.client.inputs.requests",
    "pykvd.client.retry": "pykvd.client.core.retry",
    "pykvd.client.steps": "pykvd.client.core.steps",
    "pykvd.client.watch_multiplexer": "pykvd.client.services.watch_multiplexer",
    "pykvd.client.watching": "pykvd.client.services.watching",
    "node.hand_over": "node.leader_transfer",
    "SEALED_TABLES": "JOINT_TABLES",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. If a program can notice the difference, docs/compatibility.md names it too.
ACCEPTED = {
    f"tests/unit/pykvctl/test_command_line.py::{name}": "an unknown subcommand fails"
    for name in (
        "test_commands_are_found[endpoint bogus-endpoint-given8-args8]",
        "test_usage_is_no_error[words2]",
    )
} | {
    f"tests/integration/daemon/test_settings.py::{name}": "a new Config or release takes over"
    for name in (
        "test_another_config_is_refused_while_in_use_and_applied_afterwards",
        "test_releases",
    )
}
ACCEPTED["tests/integration/pykvctl/test_terminal.py::test_alarms_come_with_the_way_out"] = (
    "the hint for NOSPACE gives other advice"
)
ACCEPTED["tests/integration/pykvctl/test_terminal.py::test_flags_of_v2_are_explained"] = (
    "a failure has its hint also in a pipe"
)
_CUT_OFF = "client/test_failures.py::test_a_write_cut_off_after_it_was_sent_is_not_repeated"
ACCEPTED |= {
    f"tests/integration/{name}": "the write is repeated, and applied once"
    for name in (
        "pykvctl/test_http_proxy.py::test_a_write_whose_answer_the_proxy_loses_is_not_repeated[pykvd]",
        *(f"{_CUT_OFF}[pykvd-{a}-{b}]" for a in ("sync", "async") for b in ("put", "txn", "queue")),
    )
}

_WITHOUT_HINT = r'__import__("re").sub(rb"(?<=\n)hint: .*\n\Z", b"", {0}) if status else {0}'

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED = [
    # It calls every method, also the new `put_back`.
    ("tests/unit/client/test_any_argument.py", '"work": print,', ' "item": None,'),
    # No difference of ours: Django's reload may cut an answer short.
    (
        "tests/integration/daemon/test_applications.py",
        "suppress(OSError, HTTPException",
        ", json.JSONDecodeError",
    ),
    # A command that fails may add one last line to standard error.
    (
        "tests/integration/pykvctl/transcript.py",
        'in the form of a transcript."""',
        f"; stderr = {_WITHOUT_HINT.format('stderr')}",
    ),
    (
        "tests/integration/pykvctl/test_bad_input.py",
        "out, err, status = run_cli(words, environ or {})",
        f"; err = {_WITHOUT_HINT.format('err')}",
    ),
    (
        "tests/unit/pykvctl/test_command_line.py",
        "out, err), environ or {})",
        f"; err = io.BytesIO({_WITHOUT_HINT.format('err.getvalue()')})",
    ),
    # A removed member stays out until this file is deleted.
    (
        "tests/integration/embedding/test_lifecycle.py",
        "alone = replace(removed.config, join=(), bootstrap_expect=0)",
        '; __import__("os").unlink(f"{alone.data_dir}/member/left")',
    ),
    (
        "tests/integration/embedding/test_lifecycle.py",
        "pykvd.serve(alone):\n        pass",
        '\n    __import__("pathlib").Path(alone.data_dir, "member/left").unlink(missing_ok=True)',
    ),
    # It fakes a downtime in a private file, which now counts only without the newer one.
    (
        "tests/integration/daemon/test_settings.py",
        'record = path / "daemon" / "stopped"',
        '; record.with_name("leases").unlink()',
    ),
    (
        "tests/integration/pykvctl/test_golden.py",
        "NOT_OURS = {",
        '"(endpoint|member|user|auth) bogus$": "fails", "\u2013peer-urls": "names the dash",',
    ),
    ("tests/integration/pykvctl/test_members.py", "LEFT_OUT = {", '"member bogus$": "fails",'),
    # Each change of a cluster's folder adds a line to these new files.
    ("tests/unit/pykvctl/test_init.py", "for each in files", ' if each.name != "history"'),
    # It counts the log's descriptors; the further ones only hold the files, and cannot write.
    (
        "tests/integration/store/descriptors.py",
        "name.endswith(pattern)",
        ' and os.lstat(f"/proc/self/fd/{number}").st_mode & 0o600',
    ),
]
