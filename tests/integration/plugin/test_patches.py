"""The plugin's servers outlast what tests patch, and the tests still see their patches."""

from pathlib import Path

import pytest

from tests.integration.plugin import patched_suite
from tests.integration.plugin.running import run

pytest_plugins = ["pytester"]

SUITE = Path(patched_suite.__file__).read_text()


def test_fixture_servers_keep_working_while_the_users_test_applies_common_mocks(pytester):
    chosen = "pyfakefs and (server_first or cluster_last) or together and cluster_first"
    run(pytester, SUITE, "-k", chosen).assert_outcomes(passed=3)


@pytest.mark.long
@pytest.mark.parametrize("patch", patched_suite.PATCHES)
def test_each_server_fixture_works_whether_set_up_before_or_after_a_mock(pytester, patch):
    run(pytester, SUITE, "-k", f"[{patch}]").assert_outcomes(passed=4)


def test_with_a_fake_filesystem_only_the_server_uses_the_real_disk(pytester, monkeypatch):
    temporary, kept = pytester.mkdir("temporary"), pytester.path / "kept"
    monkeypatch.setenv("TMPDIR", str(temporary))
    result = run(
        pytester,
        """
        import os, posix
        from pathlib import Path

        def test_sees_its_own_files(fs, pykvd_server, etcd_client):
            Path("/settings").write_text("fake")
            etcd_client.put("k", Path("/settings").read_text())
            assert not os.path.exists(pykvd_server.config.data_dir)

        def test_a_real_loss_still_stops_it(pykvd_server, fs):
            home = pykvd_server.config.data_dir
            posix.rename(f"{home}/member", f"{home}/moved")
            assert "member was moved while it was in use" in str(pykvd_server.wait_failed(30))

        def test_fails(fs, pykvd_server):
            assert not "this one"
        """,
        f"--pykvd-keep-data={kept}",
    )
    result.assert_outcomes(passed=2, failed=1)
    assert [each.name for each in temporary.glob("pykvd-*")] == []
    assert any(kept.glob("*test_fails/member/wal/*.wal"))
