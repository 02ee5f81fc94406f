"""A pytest plugin for Windows: the harness gets its servers from `launcher.py`, on Linux.

Only the harness is patched. `signal`, `os` and `socket` stay as pykvd finds them on Windows.
"""

import sys
from types import SimpleNamespace

from tests.platforms.windows import ask, certificates

# It imports the server's logging; the tests on Linux judge what servers write.
sys.modules["tests.harness.stray"] = SimpleNamespace()
sys.modules["tests.harness.certificates"] = certificates

from tests.harness import ETCD, freezing, ports, server, wait_until  # noqa: E402
from tests.integration.cluster import cluster  # noqa: E402

#: Files and tests of tests/integration/client that cannot run here.
LEFT_OUT = {
    # They embed a server or a proxy.
    "test_broken_member.py",
    "test_filtering_transports.py",
    "test_long_queues.py",
    "test_once.py",
    "test_quiet_watches.py",
    "test_revocation.py",
    "test_saving.py",
    "test_the_server_side_dequeue_rpc_refuses_malformed_and_unauthorized_requests",
    "test_ttl_works_with_a_server_that_omits_leases_from_keys_only_reads",
    # They run etcdctl, an earlier release, or a script of the environment on Linux.
    "test_etcdctl.py",
    "test_workers_of_this_and_an_earlier_release_can_consume_the_same_queue",
    "test_pykvctl_increment_and_put_take_a_ttl_and_refuse_bad_arguments",
    # They use fork, signals or /proc.
    "test_fork.py",
    "test_a_forked_child_does_not_touch_its_parents_connection",
    "test_a_signal_ends_the_wait_for_a_lock_and_removes_the_waiters_key",
    "test_leases_released_in_a_signal_handler_are_revoked_before_the_process_exits",
    "test_a_close_called_in_a_signal_handler_wakes_the_sleeping_event_loop",
    "test_a_client_uses_one_connection_and_a_thread_only_while_it_keeps_leases",
    "test_no_socket_leaks_after_repeated_server_kills",
    "test_a_closed_async_client_leaves_no_task_or_socket",
}
_LINUX_SIGNALS = SimpleNamespace(SIGKILL=9, SIGTERM=15, SIGCONT=18, SIGSTOP=19)


def _send_signal(pid, number):
    ask("send_signal", pid, int(number))


class Remote:
    """A server on Linux, with the methods of `subprocess.Popen` that the harness calls."""

    def __init__(self, flags, log_path):
        self.pid = ask("start", flags, str(log_path))

    def poll(self):
        return ask("poll", self.pid)

    def wait(self, timeout=60):
        wait_until(lambda: self.poll() is not None, "the server to end", timeout)
        return self.poll()

    def send_signal(self, number):
        _send_signal(self.pid, number)


def _spawn(self):
    self._log_start = self.log_path.stat().st_size if self.log_path.exists() else 0
    self.process = Remote([*self._addresses(), *self.flags], self.log_path)


server.Server.spawn = _spawn
server.SHARED_MEMORY = server.SHARED_MEMORY.absolute()  # with its drive
server.signal = freezing.signal = cluster.signal = _LINUX_SIGNALS
freezing.os = SimpleNamespace(kill=_send_signal)
ports._own_ports = iter(lambda: ask("free_port"), None)


def pytest_ignore_collect(collection_path):
    return collection_path.name in LEFT_OUT or None


def pytest_collection_modifyitems(items):
    def runs(item):
        params = item.callspec.params.values() if hasattr(item, "callspec") else ()
        return item.originalname not in LEFT_OUT and not any(each is ETCD for each in params)

    items[:] = filter(runs, items)
