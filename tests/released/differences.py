"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "client.services.saving import WRITEBACK_BYTES": "common.pacing import WRITEBACK_BYTES",
    "undoing_prefix.AT_ONCE": "undo_choice.AT_ONCE",
    "undo` cannot reach it": "undo`, `history`, `get --rev` and watches",
    "is of etcd v2; now it is": "is an etcd v2 flag; use",
    "no history 'abc": "no timeline 'abc",
    "no history 'x": "no timeline 'x",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    "tests/integration/client/test_watch.py::test_compaction_while_cut_off": (
        "a watch that has failed raises its error again, instead of claiming to be closed"
    ),
}
ACCEPTED |= {
    f"tests/integration/client/test_undo.py::{test}": "undo takes a last deletion of several keys"
    for test in (
        "test_a_deletion_of_some_keys_is_named",
        "test_an_old_deletion_is_not_preferred_to_an_older_one[pykvd-sync]",
        "test_an_old_deletion_is_not_preferred_to_an_older_one[pykvd-async]",
        "test_several_deletions_are_listed[pykvd-sync-folder_by_folder]",
        "test_several_deletions_are_listed[pykvd-async-folder_by_folder]",
        "test_several_deletions_are_listed[etcd-sync-folder_by_folder]",
        "test_several_deletions_are_listed[etcd-async-folder_by_folder]",
    )
}

_SAVING = "tests/integration/client/test_saving.py::test_"
_TXN = "client.txn().then(txn.put('k', 'x'))"
_CLAIM = "client.queue('q').claim()-context manager"
ACCEPTED |= dict.fromkeys(
    [
        *(
            f"{_SAVING}an_unused_result_warns_at_the_callers_line[{case}]"
            for case in (
                f"{_TXN}-call commit()",
                f"{_TXN}.otherwise().when()-call commit()",
                _CLAIM,
            )
        ),
        *(
            f"{_SAVING}an_unused_result_of_asyncio_warns[{case}]"
            for case in (
                f"{_TXN}-commit",
                _CLAIM,
                "client.lease(5)-await",
                "client.watch('k')-await",
                "client.mirror('k')-await",
                "client.register('k', 'v')-await",
                "pykvd.open_async('never-made')-await",
            )
        ),
        f"{_SAVING}a_server_that_is_never_started_warns",
        (
            "tests/integration/client/test_sharing.py::"
            "test_the_acquisition_of_a_thread_that_has_ended_is_not_taken_in_silence"
        ),
        (
            "tests/integration/embedding/test_lifecycle.py::"
            "test_an_option_that_cannot_work_warns[listen_peer_urls-unix://relative]"
        ),
        *(
            f"tests/integration/client/test_names.py::test_a_pair_of_names[{server}-{what}-{place}]"
            for server in ("pykvd", "etcd")
            for place, whats in {
                "same": "data double pqueue register ttl",
                "below": "double election lock pqueue queue register semaphore ttl",
            }.items()
            for what in whats.split()
        ),
    ],
    "a warning that correct programs got too is gone, or comes after a long wait",
)
ACCEPTED[f"{_SAVING}where_warnings_are_errors_it_is_logged"] = "the warning is printed instead"

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # The help omits the v2 commands that only print their replacement.
    (
        "tests/unit/pykvctl/test_command_line.py",
        "for leaf in leaves",
        ' if node.short_help != "v2: prints its replacement"',
    ),
    # Its list of all parameters with a path lacks the new function.
    ("tests/integration/pykvctl/test_tilde.py", '"prune.place"', ', "retire.place"'),
    # Using both names of a queue in one client no longer warns; the error still has its hint.
    (
        "tests/integration/pykvctl/test_auth_setup.py",
        'match="same namespace")',
        ' if False else caplog.at_level("WARNING")',
    ),
    # It calls every method, and the new `revert` needs one of two optional arguments.
    ("tests/unit/client/test_any_argument.py", '"ttl": "grace"', ', "at": "revision"'),
    (
        "tests/unit/client/test_any_argument.py",
        "VAR_KEYWORD\n    }",
        ' | ({"revision": 1} if method.__name__ == "revert" and argument != "at" else {})',
    ),
]
