"""Command lines of etcdutl may have its --timeout."""

import pykvd
from pykvd.common.version import STORAGE_VERSION
from tests.integration.pykvctl.runner import run_cli


def test_each_etcdutl_command_accepts_the_timeout_flag(tmp_path):
    file, directory = str(tmp_path / "backup.db"), f"--data-dir={tmp_path / 'data'}"
    with pykvd.serve() as server:
        flags = ["--endpoints", server.endpoint, "--dial-timeout=60s"]
        assert run_cli([*flags, "snapshot", "save", file], {})[2] == 0
    for words in (
        ["snapshot", "status", file],
        ["hashkv", file],
        ["snapshot", "restore", file, directory],
        ["defrag", directory],
        ["migrate", directory, f"--target-version={STORAGE_VERSION[:3]}"],
    ):
        _, errors, status = run_cli(["--timeout", "30s", *words], {})
        assert status == 0, errors
