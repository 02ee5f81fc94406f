"""Where today's code may differ from what the last release's tests expect. A release empties it."""

#: Private names that have changed, such as {"pykvd.daemon.users": "pykvd.daemon.callers"}, and the
#: wording of help and hints. The words are replaced in the old tests, which then run as before.
RENAMED: dict[str, str] = {
    "mvcc.store import Event": "mvcc.store import KeyEvent as Event",
    "LOOK_PAUSE": "POLL_PAUSE",
    "LOOK_S": "POLL_S",
    "ANSWER_BYTES": "ENTRY_BYTES",
}

#: Tests that must fail, each with its reason: `FILE::TEST`, `FILE::TEST[CASE]`, or a `FILE` that
#: cannot be imported. No program that was right may notice the difference.
ACCEPTED: dict[str, str] = {
    "tests/integration/client/test_broken_member.py::"
    f"test_the_grpc_proxy_leaves_a_frozen_member_until_it_is_back[{server}]": (
        "the one read that reaches the frozen member no longer fails"
    )
    for server in ("pykvd", "etcd")
}

#: For a difference in one step of a test whose other steps should run: a file, a text in it, and
#: what to put behind that text.
INSERTED: list[tuple[str, str, str]] = [
    # A new parameter that names a gRPC method, and no file.
    ("tests/integration/pykvctl/test_tilde.py", '"URL.path"', ', "Upstream.stream_at.path"'),
]
