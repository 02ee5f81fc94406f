"""What a program may do to its process: signals, threads, gevent, clocks, its directory."""

import pytest

from tests.harness import free_port
from tests.integration.embedding.hosts import host

WAITING = """
    home, *urls = sys.argv[1:]
    server = pykvd.serve(pykvd.Config(
        name="a", listen_peer_urls=urls[0], initial_advertise_peer_urls=urls[0],
        initial_cluster="a={},b={}".format(*urls),
    ), data_dir=home, port=None)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: server.close())

    def interrupt():
        while raised(lambda: socket.create_connection(urls[0][7:].split(":")).close()):
            time.sleep(0.01)
        %s

    other = threading.Thread(target=interrupt)
    other.start()
    print(raised(server.start))
    other.join()
    print(server.running, threading.active_count())
"""
STOPPED = "RuntimeError: the server was stopped before it was ready"


@pytest.mark.parametrize(
    ("how", "error"),
    [
        ("server.close()", STOPPED),
        ("os.kill(os.getpid(), signal.SIGTERM)", STOPPED),
        ("os.kill(os.getpid(), signal.SIGINT)", "KeyboardInterrupt: "),
    ],
    ids=["thread", "handler", "ctrl-c"],
)
def test_an_embedded_start_that_waits_for_peers_can_be_interrupted(tmp_path, how, error):
    urls = [f"http://127.0.0.1:{free_port()}" for _ in range(2)]
    assert host(WAITING % how, tmp_path, *urls) == [error, "False 1"]


def test_embedded_server_threads_block_signals_so_that_the_application_receives_them():
    program = """
        for number in (signal.SIGPIPE, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        with pykvd.serve() as server:
            for each in set(threading.enumerate()) - {threading.current_thread()}:
                signal.pthread_kill(each.ident, signal.SIGPIPE)  # as at a write to a lost client
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            print(server.client().put("k", "v").revision, signal.sigwait([signal.SIGTERM]).name)
    """
    assert host(program) == ["2 SIGTERM"]


def test_an_embedded_server_keeps_working_after_the_main_thread_ends():
    program = """
        import http.client, json
        server = pykvd.serve()
        server.start()

        def work():
            threading.main_thread().join()
            with server, server.client() as client:
                for name in "ab":
                    client.auth.add_user(name, "secret")
                    with client.maintenance.snapshot() as pieces:
                        assert list(pieces)
                    web = http.client.HTTPConnection(server.endpoint)
                    puts = [{"request_range": {"key": "YWFh" * 2000}}] * 100
                    web.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
                    print(web.getresponse().status)
                    web.close()
                    server.restart()
        threading.Thread(target=work).start()
    """
    assert host(program) == ["200", "200"]


@pytest.mark.parametrize("ending", ["pass", "atexit.register(server.close)"])
def test_a_program_that_exits_while_its_server_is_busy_leaves_no_temporary_files(tmp_path, ending):
    program = f"""
        import atexit, tempfile
        tempfile.tempdir = sys.argv[1]
        server, busy = pykvd.serve(), threading.Event()
        server.start()
        {ending}

        def write(client=server.client()):
            while not raised(client.put, "k", bytes(10_000)):
                busy.set()
        threading.Thread(target=write, daemon=True).start()
        busy.wait()
    """
    host(program, tmp_path)
    assert not any(tmp_path.iterdir())


def test_an_embedded_server_refuses_to_start_if_stdin_is_closed():
    program = """
        os.close(0)
        server = pykvd.serve(port=None)
        print(raised(server.start))
        server.close()
    """
    (line,) = host(program)
    assert "open /dev/null in its place" in line


@pytest.mark.parametrize("patches", ["", "thread=False"])
def test_embedding_under_gevent_is_refused_with_a_hint_to_use_open(patches):
    program = f"""
        from gevent import monkey
        monkey.patch_all(ssl=False, {patches})
        print(raised(pykvd.serve().__enter__))
        print(raised(pykvd.serve_cluster().__enter__))
        print(raised(asyncio.run, pykvd.Server().start()))
    """
    lines = host(program)
    assert len(lines) == 3
    assert all("gevent" in line and "pykvd.open(path)" in line for line in lines)


def test_removing_the_temporary_data_directory_at_exit_is_not_reported_as_a_server_failure():
    program = """
        import atexit
        atexit.register(lambda: print(server.wait_failed(1), os.path.exists(directory)))
        server = pykvd.serve()
        server.start()
        directory = server.config.data_dir
    """
    assert host(program) == ["None False"]


def test_gevent_patching_after_the_start_creates_no_gevent_hub_in_server_threads():
    """One there may crash the interpreter at its exit."""
    program = """
        import gc
        from gevent import hub, monkey
        from pykvd.common.files.pinned_paths import Pins
        server = pykvd.serve()
        server.start()
        sleep, checks = time.sleep, []
        monkey.patch_all(ssl=False)
        Pins.loss = lambda *_: checks.append(1)
        while len(checks) < 2:
            sleep(0.05)
        hubs = (each for each in gc.get_objects() if type(each) is hub.Hub)
        print(sum(not each.main_hub for each in hubs))
    """
    assert host(program) == ["0"]


def test_gevent_patching_after_the_start_makes_the_next_embedded_call_raise_with_a_hint():
    program = """
        from gevent import monkey
        server = pykvd.serve()
        server.start()
        client = server.client()
        monkey.patch_all(ssl=False)
        print(raised(client.put, "k", "v"))
        print(raised(server.close))
    """
    assert ["pykvd.open(path)" in line for line in host(program)] == [True, True]


def test_embedding_works_under_gevent_if_threads_are_not_patched():
    program = """
        from gevent import monkey
        monkey.patch_all(thread=False, queue=False, ssl=False)
        with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
            client.auth.add_user("a", "secret")
            print(client.put("k", "v").revision, server.client().put("k", "v").revision)
    """
    assert host(program) == ["2 3"]


@pytest.mark.in_ci("False-freezegun", "True-time-machine")
@pytest.mark.parametrize(
    "freeze",
    ["freezegun.freeze_time('2001-01-01')", "time_machine.travel(1e9, tick=False)"],
    ids=["freezegun", "time-machine"],
)
@pytest.mark.parametrize("at_first", [False, True])
def test_timeouts_and_leases_use_real_time_under_a_frozen_clock(freeze, at_first):
    program = f"""
        import freezegun, time_machine
        frozen = {freeze}
        if {at_first}:
            frozen.start()
        with pykvd.serve_cluster(1) as cluster, cluster.client() as remote:
            with cluster[0].client() as local, remote.lock("job", ttl=60) as lock:
                frozen.stop() if {at_first} else frozen.start()
                for client in (local, remote):
                    print(client.lock("job").acquire(timeout=0.3))
                with local.watch("k") as events:
                    remote.put("k", "v", ttl=1)
                    next(events), next(events)
                print(local.get("k"), lock.locked)
                print(raised(cluster.leader, other_than=cluster[0], timeout=0.01)[:12])
    """
    assert host(program) == ["False", "False", "None True", "TimeoutError"]


@pytest.mark.parametrize(
    "patch",
    [
        "mock.patch('os.stat', return_value=os.stat(sys.executable))",
        "mock.patch('os.stat', side_effect=FileNotFoundError(2, ''))",
        "Patcher()",
    ],
    ids=["another file", "no file", "pyfakefs"],
)
def test_embedded_server_keeps_running_while_the_application_mocks_os_stat_or_uses_pyfakefs(patch):
    program = f"""
        from unittest import mock
        from pyfakefs.fake_filesystem_unittest import Patcher
        from pykvd.common.files import pinned_paths
        pinned_paths.CHECK_S, checks, loss = 0.01, threading.Semaphore(0), pinned_paths.Pins.loss
        pinned_paths.Pins.loss = lambda *arguments: (loss(*arguments), checks.release())[0]
        with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
            with {patch}:
                while checks.acquire(blocking=False):
                    pass
                print([checks.acquire(timeout=10) for _ in range(3)])
                client.put("k", "v")
            print(client.get_text("k"), server.failure)
    """
    assert host(program) == ["[True, True, True]", "v None"]


def test_the_first_write_after_a_slow_start_succeeds_under_pyfakefs():
    """On a busy machine the level, which needs a new segment, rises after the start's writes."""
    program = """
        from pyfakefs.fake_filesystem_unittest import Patcher
        from pykvd.cluster.node.publisher import Publisher
        from pykvd.cluster.node.feature_level import FeatureLevel
        propose, publish = FeatureLevel._propose, Publisher.publish_name
        async def publish_then_rise(self):
            await publish(self)
            propose(self._feature_level)
            while self._local.level == 1:
                await asyncio.sleep(0.01)
        FeatureLevel._propose, Publisher.publish_name = lambda self: None, publish_then_rise
        with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
            with Patcher():
                client.put("k", "v")
            print(client.get_text("k"), server.failure)
    """
    assert host(program) == ["v None"]


def test_client_timeouts_still_fire_when_time_machine_replaces_the_monotonic_clock():
    """As time-machine 2 does it, in every copy of the module."""
    program = """
        import ctypes, time, time_machine
        from pykvd.common import clocks
        def definition(function):
            return ctypes.POINTER(ctypes.c_void_p).from_address(id(function) + object.__basicsize__)
        with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
            time_machine.travel(2e9, tick=False).start()
            definition(time.monotonic)[1] = definition(time.time)[1]
            definition(time.monotonic_ns)[1] = definition(time.time_ns)[1]
            assert max(clocks.monotonic(), clocks.monotonic_ns() / 1e9) < time.monotonic() == 2e9
            with client.watch("quiet") as watch:
                print(raised(watch.get, timeout=0.1)[:12])
    """
    assert host(program) == ["TimeoutError"]


def test_an_async_server_under_freezegun_works_and_warns_unless_real_asyncio_is_set():
    program = """
        import freezegun
        async def main():
            async with pykvd.Server() as server, pykvd.AsyncClient(server.endpoint) as client:
                await client.put("k", "v")
        for real in (False, True):
            with freezegun.freeze_time("2001-01-01", real_asyncio=real):
                with warnings.catch_warnings(record=True) as seen:
                    asyncio.run(main())
            print(["real_asyncio=True" in str(each.message) for each in seen])
    """
    assert host(program) == ["[True]", "[]"]


def test_embedded_server_configured_with_relative_paths_keeps_using_them_after_chdir(
    tmp_path_factory,
):
    program = """
        os.chdir(sys.argv[1])
        config = pykvd.Config(
            data_dir="data", wal_dir="wal", backup_to="backups", backup_key_file="key",
            auth_token="jwt,priv-key=key,sign-method=HS256",
            listen_client_urls="unix://s", listen_peer_urls=(),
        )
        with pykvd.serve(config) as server, pykvd.serve_cluster(1, data_dir="cluster") as cluster:
            os.chdir("elsewhere")
            for each in (server, cluster[0]):
                with pykvd.Client(each.endpoint) as client:
                    client.put("k", "v")
                    with client.maintenance.snapshot() as pieces:
                        assert list(pieces)
                each.restart()
                print(each.client().get("k").value)
            while not any(files for *_, files in os.walk("../backups")):
                time.sleep(0.01)
        print(os.listdir(), *sorted(os.listdir("..")))
    """
    home = tmp_path_factory.mktemp("d")
    (home / "elsewhere").mkdir()
    (home / "key").write_text("ab" * 32)
    assert host(program, home) == ["b'v'", "b'v'", "[] backups cluster data elsewhere key wal"]
