"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "pykvd.store.datadir.directory import LEFT": "pykvd.common.files.layout import LEFT",
    "pykvd.client.services.differences": "pykvd.client.history.differences",
    "pykvd.client.services.guarded_writes": "pykvd.client.history.guarded_writes",
    "pykvd.client.services.proxied_search": "pykvd.client.history.proxied_search",
    "pykvd.client.services.replaying": "pykvd.client.history.replaying",
    "pykvd.client.services.undo_choice": "pykvd.client.history.undo_choice",
    "pykvd.client.services.undoing": "pykvd.client.history.undoing",
    "pykvd.server.addresses": "pykvd.server.forming.addresses",
    "pykvd.server.advice": "pykvd.server.forming.advice",
    "pykvd.server.bootstrap": "pykvd.server.forming.bootstrap",
    "pykvd.server.peer_urls": "pykvd.server.forming.peer_urls",
    "pykvd.server.rejoining": "pykvd.server.forming.rejoining",
    "pykvd.server.split_brain_guard": "pykvd.server.forming.split_brain_guard",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    (
        "tests/integration/pykvctl/test_hints.py::"
        "test_backup_list_and_prune_with_key_file_hint_that_they_need_no_key[prune]"
    ): "backup prune reads a snapshot, and takes --key-file for that",
    **dict.fromkeys(
        [
            (
                "tests/integration/pykvctl/test_export_output.py::"
                "test_on_a_terminal_an_empty_export_asks_before_it_replaces_a_file"
            ),
            (
                "tests/integration/backup/test_commands.py::"
                "test_a_restore_that_would_empty_a_prefix_asks_for_confirmation_on_a_terminal"
            ),
        ],
        "a terminal does not prove that a person can answer, so the question is gone",
    ),
    **dict.fromkeys(
        [
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_deleting_the_bookmark_as_hinted_after_a_compaction_error_resyncs_the_mirror"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_mirroring_into_a_parent_of_the_source_prefix_deletes_no_source_keys"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_resuming_a_mirrors_first_copy_drops_keys_the_source_deleted_but_keeps_foreign_keys"
                "[source]"
            ),
        ],
        "a mirror's new copy deletes only with --prune, because the source may have lost data",
    ),
    **dict.fromkeys(
        [
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_make_mirror_warns_and_keeps_stale_keys_if_both_clusters_compacted_their_history"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_recopying_from_an_empty_source_warns_and_keeps_the_mirrored_keys"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_make_mirror_finding_a_bookmark_of_another_source_recopies_and_deletes_no_keys"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_make_mirror_keeps_destination_keys_if_the_source_was_wiped_but_kept_its_cluster_id"
            ),
            (
                "tests/integration/pykvctl/test_mirror_copies.py::"
                "test_recopying_from_a_source_that_lost_its_data_deletes_no_destination_keys"
            ),
        ],
        "the keys stay as before, but one warning now counts them in every new copy",
    ),
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # A module of constants that `directories` now takes its names from.
    ("tests/integration/pykvctl/test_imports.py", '"pykvd.common.files": "directories', " layout"),
    # `prune` has a new parameter.
    ("tests/integration/pykvctl/test_tilde.py", '"retire.place",', ' "prune.key_file",'),
    # `user add eve:` warns of the empty password, which etcdctl does not.
    (
        "tests/integration/pykvctl/normalise.py",
        'told = ("Still waiting for an ", ',
        '"Warning: eve has an empty password", ',
    ),
]
