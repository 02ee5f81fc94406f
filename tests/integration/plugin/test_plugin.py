"""The pytest plugin, run as its users run it."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.ports import free_port
from tests.integration.plugin.running import PLUGIN, run

pytest_plugins = ["pytester"]


def test_each_test_gets_a_server_of_its_own(pytester: pytest.Pytester) -> None:
    result = run(
        pytester,
        """
        import pytest

        SEEN = []

        @pytest.mark.parametrize("round", range(3))
        def test_fresh(pykvd_server, etcd_client, round):
            assert etcd_client.get("k") is None
            assert etcd_client.put("k", "v").revision == 2
            assert pykvd_server.client().get("k").value == b"v"
            assert pykvd_server.config.data_dir not in SEEN
            SEEN.append(pykvd_server.config.data_dir)
        """,
    )
    result.assert_outcomes(passed=3)


def test_the_cluster_fixture_takes_its_size_from_the_pytest_mark_and_supports_faults(
    pytester: pytest.Pytester,
) -> None:
    result = run(
        pytester,
        """
        import pytest

        @pytest.mark.pykvd(members=3, max_txn_ops=7)
        def test_faults(pykvd_cluster):
            assert [each.config.max_txn_ops for each in pykvd_cluster] == [7, 7, 7]
            with pykvd_cluster.client() as client:
                client.put("k", "1")
                leader = pykvd_cluster.leader()
                leader.pause()
                pykvd_cluster.leader().client().put("k", "2")
                leader.resume()
                pykvd_cluster.leader().kill()
                pykvd_cluster.leader()
                pykvd_cluster.heal()
                pykvd_cluster.partition(pykvd_cluster.members[:2])
                pykvd_cluster.leader()
                pykvd_cluster.heal()
                pykvd_cluster[0].restart()
                assert client.get("k").value == b"2"

        @pytest.mark.pykvd(members=1)
        class TestSmall:
            def test_one(self, pykvd_cluster):
                assert len(pykvd_cluster) == 1

            @pytest.mark.pykvd(members=2)
            def test_nearest_marker_wins(self, pykvd_cluster):
                assert len(pykvd_cluster) == 2
        """,
        "--strict-markers",
    )
    result.assert_outcomes(passed=3)


def test_the_pytest_mark_passes_flags_to_the_server_fixture_and_rejects_unknown_flags(
    pytester: pytest.Pytester,
) -> None:
    result = run(
        pytester,
        """
        import pytest

        @pytest.mark.pykvd(quota_backend_bytes=1 << 20)
        def test_flag(pykvd_server):
            assert pykvd_server.config.quota_backend_bytes == 1 << 20

        @pytest.mark.pykvd(quota=1)
        def test_wrong_flag(pykvd_server):
            pass
        """,
    )
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*unexpected keyword argument 'quota'*"])


FAILING = """
    def test_fails(etcd_client):
        etcd_client.put("k", "v")
        assert not "this one"

    def test_passes(etcd_client):
        etcd_client.put("k", "v")
"""


def test_the_keep_data_option_saves_data_directories_of_failed_tests_in_the_given_folder(
    pytester: pytest.Pytester,
) -> None:
    kept = pytester.path / "kept"
    for expected in (1, 2):
        result = run(pytester, FAILING, f"--pykvd-keep-data={kept}")
        result.assert_outcomes(passed=1, failed=1)
        result.stdout.fnmatch_lines([f"data kept in {kept}/*test_fails*"])
        assert len(list(kept.iterdir())) == expected
    assert all((path / "member" / "wal").is_dir() for path in kept.iterdir())


def test_the_data_of_failed_tests_is_deleted_by_default(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    (pytester.path / "temporary").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(pytester.path / "temporary"))
    result = run(pytester, FAILING)
    result.assert_outcomes(passed=1, failed=1)
    assert list((pytester.path / "temporary").iterdir()) == []


def test_help_names_the_option_and_the_fixtures(pytester: pytest.Pytester) -> None:
    result = pytester.runpytest_subprocess(*PLUGIN, "--help")
    result.stdout.fnmatch_lines(["*--pykvd-keep-data=DIR*"])
    result = pytester.runpytest_subprocess(*PLUGIN, "--fixtures")
    result.stdout.fnmatch_lines(["pykvd_server*", "pykvd_cluster*", "etcd_client*"])


def test_importing_the_plugin_loads_no_server_modules() -> None:
    program = "import sys, pykvd.testing.plugin; print(*(m for m in sys.modules if 'pykvd' in m))"
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], check=True, capture_output=True, text=True
    )
    loaded = {name for name in done.stdout.split() if not name.startswith("__editable__")}
    assert loaded == {"pykvd", "pykvd.testing", "pykvd.testing.plugin"}


def test_pyproject_declares_the_pytest_plugin_entry_point() -> None:
    import tomllib

    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"] == {"pykvd": "pykvd.testing.plugin"}


def test_the_plugin_imports_without_apis_that_pytest_6_and_pluggy_1_0_lack() -> None:
    program = (
        "import pytest; new = pytest.hookimpl; "
        "del pytest.StashKey, pytest.Parser, pytest.Config, pytest.TestReport; "
        "pytest.hookimpl = lambda hookwrapper: new(hookwrapper=hookwrapper); "
        "import pykvd.testing.plugin"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_pytest_mark_sets_the_server_fixtures_listen_urls_and_data_directory(pytester):
    result = run(
        pytester,
        """
        import pytest
        import pykvd
        from pykvd.client import TLS

        @pytest.mark.pykvd(listen_client_urls="unix://app.sock:0")
        def test_socket(pykvd_server, etcd_client):
            etcd_client.put("k", "v")
            assert pykvd_server.endpoint.endswith("app.sock:0")

        @pytest.mark.pykvd(listen_client_urls="https://127.0.0.1:0", auto_tls=True)
        def test_tls_on_a_free_port_that_outlasts_a_restart(pykvd_server, etcd_client):
            etcd_client.put("k", "v")
            with pykvd.Client(pykvd_server.endpoint, tls=TLS(verify=False)) as client:
                pykvd_server.restart()
                assert client.get_text("k") == "v"
                (member,) = client.cluster.members()
            assert list(member.client_urls) == [f"https://{pykvd_server.endpoint}"]

        @pytest.mark.pykvd(advertise_client_urls="http://balancer:2379")
        def test_advertised_address(etcd_client):
            assert list(etcd_client.cluster.members()[0].client_urls) == ["http://balancer:2379"]

        @pytest.mark.parametrize("count", [1, 2])
        @pytest.mark.pykvd(data_dir="lone")
        def test_directory_outlasts_the_test(etcd_client, count):
            assert etcd_client.put("k", "v").revision == 1 + count

        @pytest.mark.pykvd(data_dir="three", election_timeout=1000)
        def test_directory_of_a_cluster(pykvd_cluster):
            assert pykvd_cluster[0].config.election_timeout == 1000
        """,
    )
    result.assert_outcomes(passed=6)
    assert (pytester.path / "three/n3/member").is_dir()


def test_both_fixtures_share_the_data_directory_of_the_pytest_mark_without_a_warning(pytester):
    result = run(
        pytester,
        """
        import pytest

        @pytest.mark.filterwarnings("error")
        @pytest.mark.pykvd(data_dir="saved", members=1)
        def test_both(pykvd_server, pykvd_cluster):
            assert pykvd_server.running and pykvd_cluster[0].running

        @pytest.mark.pykvd(data_dir="in-turn")
        def test_first(pykvd_server):
            assert pykvd_server.running

        @pytest.mark.filterwarnings("error")
        @pytest.mark.pykvd(data_dir="in-turn", members=1)
        def test_second(pykvd_cluster):
            assert pykvd_cluster[0].running
        """,
    )
    result.assert_outcomes(passed=3)


def test_the_server_fixture_listens_on_a_fixed_port_given_in_the_pytest_mark(pytester):
    port = free_port()
    result = run(
        pytester,
        f"""
        import pytest

        @pytest.mark.pykvd(listen_client_urls="http://127.0.0.1:{port}")
        def test_port(pykvd_server, etcd_client):
            etcd_client.put("k", "v")
            assert pykvd_server.port == {port}
        """,
    )
    result.assert_outcomes(passed=1)


def test_only_marker_options_unusable_by_the_requested_fixture_cause_a_runtime_warning(pytester):
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.pykvd(listen_client_urls="https://127.0.0.1:1", name="a")
        def test_one_address_for_three(pykvd_cluster): pass

        @pytest.mark.pykvd(members=5)
        def test_size_of_a_lone_server(pykvd_server): pass

        @pytest.mark.pykvd(auto_tls=True)
        def test_tls_without_https(pykvd_server): pass

        @pytest.mark.pykvd(5)
        def test_value_without_a_name(pykvd_cluster): pass

        @pytest.mark.pykvd(members=1, name="a")
        def test_each_applies_to_one_fixture(pykvd_server, pykvd_cluster): pass

        @pytest.mark.pykvd(members=1)
        class TestSizeForOtherTestsOfTheClass:
            def test_lone(self, pykvd_server): pass
        """
    )
    result = pytester.runpytest_subprocess(*PLUGIN)
    result.assert_outcomes(passed=6, warnings=5)
    for name in ("listen_client_urls", "name", "members", "auto_tls", "5"):
        result.stdout.fnmatch_lines([f"*test_only_marker*.py:*: RuntimeWarning: {name} *"])


@pytest.mark.parametrize("is_loaded_first", [True, False])
def test_a_projects_own_etcd_client_fixture_overrides_the_plugins_fixture(
    pytester, is_loaded_first
):
    pytester.makepyfile(
        project="""
        import pytest

        @pytest.fixture(name="etcd_client", scope="session")
        def make_client():
            return "the project's"
        """,
        test_it="""
        def test_own(etcd_client, request):
            assert etcd_client == "the project's"
            assert "pykvd_server" not in request.fixturenames
        """,
    )
    own = ("-p", "project")
    options = (*own, *PLUGIN) if is_loaded_first else (*PLUGIN, *own)
    pytester.runpytest_subprocess(*options).assert_outcomes(passed=1)


EXTENSION = """
    import pytest

    @pytest.fixture
    def etcd_client(etcd_client):
        return etcd_client.namespace(f"/{__name__}", any_prefix=True)
    """


@pytest.mark.parametrize(
    ("before", "in_conftest", "in_module"),
    [(["a"], [], []), ([], ["a"], []), (["a", "b"], ["c"], ["d"])],
    ids=["option", "conftest", "everywhere"],
)
def test_fixtures_that_extend_etcd_client_apply_once_each_in_the_order_of_their_plugins(
    pytester, before, in_conftest, in_module
):
    names = [*before, *in_conftest, *in_module]
    pytester.makepyfile(**dict.fromkeys(names, EXTENSION))
    pytester.makeconftest(f"pytest_plugins = {in_conftest}")
    pytester.makepyfile(
        f"""
        pytest_plugins = {in_module}

        def test_key(etcd_client, pykvd_server):
            etcd_client.put("/key", "v")
            assert pykvd_server.client().get("/{"/".join(names)}/key")
        """
    )
    options = [f"-p{name}" for name in before]
    pytester.runpytest_subprocess(*options, *PLUGIN).assert_outcomes(passed=1)


def test_a_run_with_warnings_as_errors_passes_in_a_process_that_has_imported_pykvd(pytester):
    # pytest marks both packages like this if they are installed from a wheel.
    pytester.makeconftest("import pytest; pytest.register_assert_rewrite('pykvd', 'pykvctl')")
    pytester.makepyfile("def test_put(etcd_client): etcd_client.put('k', 'v')")
    options = [*PLUGIN, "-W", "error"]
    program = f"import pykvctl, pykvd.testing.plugin, pytest; exit(pytest.main({options}))"
    pytester.run(sys.executable, "-c", program).assert_outcomes(passed=1)


def test_the_fixtures_work_in_a_second_run_within_one_process(pytester):
    # After each inner run, pytester unloads the modules that this run has imported first.
    source = f"""
        pytest_plugins = ["pytester"]

        def test_twice(pytester):
            pytester.makepyfile(test_inner='''
                def test_put(etcd_client, pykvd_cluster):
                    etcd_client.put("k", "v")
                    with pykvd_cluster.client() as client:
                        client.put("k", "v")
            ''')
            for _ in range(2):
                pytester.runpytest_inprocess(*{PLUGIN}, "-W", "error").assert_outcomes(passed=1)
        """
    pytester.makepyfile(source)
    assert pytester.runpytest_subprocess(*PLUGIN).ret == pytest.ExitCode.OK


def test_data_kept_from_failed_tests_can_be_reopened_despite_chdir_or_long_test_names(pytester):
    result = run(
        pytester,
        """
        from pathlib import Path
        import pytest
        import pykvd

        def test_chdir(monkeypatch, tmp_path, etcd_client):
            monkeypatch.chdir(tmp_path)
            etcd_client.put("k", "lone")
            assert False

        @pytest.mark.parametrize("name", ["k" * 300 + "1", "k" * 300 + "2"])
        def test_long(pykvd_cluster, name):
            with pykvd_cluster.client() as client:
                client.put("k", name[-1])
            assert False

        def test_open():
            lone, _, second = sorted(Path("kept").iterdir())
            with pykvd.serve_cluster(data_dir=second) as cluster, cluster.client() as client:
                assert client.get_text("k") == "2"
            with pykvd.serve(data_dir=lone) as server, server.client() as client:
                assert client.get_text("k") == "lone"
            with pytest.raises(ValueError, match="serve_cluster"):
                pykvd.serve(data_dir=second)
        """,
        "--pykvd-keep-data=kept",
    )
    result.assert_outcomes(failed=3, passed=1)
    result.stdout.fnmatch_lines([f"data kept in {pytester.path}/kept/*test_chdir"])


def test_pytest_loads_the_package_from_its_bytecode_instead_of_rewriting_it(pytester):
    # As for an installed package, whose entry point makes pytest mark all of its modules.
    pytester.makepyfile(
        early="import pytest; pytest.register_assert_rewrite('pykvd', 'pykvctl'); import pykvd.pb"
    )
    result = pytester.runpytest_subprocess(
        *("-p", "early", *PLUGIN),
        pytester.makepyfile(
            """
            import sys
            import pykvctl.errors

            def test_loaders(etcd_client):
                hook = __loader__
                rewritten = {name for name, module in sys.modules.items()
                             if name.startswith("pykv") and module.__loader__ is hook}
                assert rewritten <= {"pykvd", "pykvd.testing.plugin"}
            """
        ),
    )
    result.assert_outcomes(passed=1)


def test_a_keep_data_path_that_is_a_regular_file_is_a_pytest_usage_error(pytester):
    pytester.makefile("", kept="")
    result = run(pytester, FAILING, "--pykvd-keep-data=kept")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["ERROR: --pykvd-keep-data: *kept is not a directory"])


def test_a_failed_tests_report_prints_the_custom_data_dir_set_in_its_pytest_mark(pytester):
    source = """
        import pytest

        @pytest.mark.pykvd(data_dir="own")
        def test_fails(pykvd_server):
            assert False
        """
    result = run(pytester, source, "--pykvd-keep-data=kept")
    result.stdout.fnmatch_lines(["data kept in own"])


def test_the_url_fixture_points_connect_at_the_tests_server_and_restores_the_variable(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYKVD_URL", "file:real.pykvd")
    result = run(
        pytester,
        """
        import os
        import pytest
        import pykvd

        def test_connect(pykvd_url, pykvd_server, etcd_client, monkeypatch):
            monkeypatch.undo()
            assert os.environ["PYKVD_URL"] == pykvd_url
            with pykvd.connect() as db:
                db.put("k", "v", ttl=3600)
            assert etcd_client.get_text("k") == "v"
            pykvd_server.advance(3600)
            assert etcd_client.get("k") is None

        def test_afterwards():
            assert os.environ["PYKVD_URL"] == "file:real.pykvd"

        @pytest.mark.pykvd(listen_client_urls=())
        def test_without_an_address(pykvd_url):
            pass
        """,
    )
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*pykvd_url needs http:// addresses*"])
