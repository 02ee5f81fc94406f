"""A server with worker processes does what one without does, and outlives them."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.request import urlopen

import pytest

from pykvd.client import Client, EtcdError, PermissionDenied, put
from tests.harness.server import PYKVD, Server, ServerError, running
from tests.harness.wait import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

WORKERS = 2
#: The kernel spreads connections by their ports: so many reach both workers but once in thousands.
CLIENTS = 12


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(PYKVD, [f"--workers={WORKERS}"]) as one:
        yield one


@pytest.fixture(scope="module")
def clients(server: Server) -> Iterator[list[Client]]:
    """Clients with a connection each."""
    with ExitStack() as stack:
        yield [stack.enter_context(Client(server.endpoint)) for _ in range(CLIENTS)]


def workers(server: Server) -> list[int]:
    """The process ids of the workers."""
    children = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    return [
        int(child)
        for child in children
        if b"pykvd.server.workers" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]


def test_workers_import_nothing_from_the_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "socket.py").write_text("raise SystemExit('imported from here')")
    monkeypatch.chdir(tmp_path)
    with running(PYKVD, ["--workers=1"]) as server, Client(server.endpoint) as client:
        assert client.put("a", "b").revision == 2


def test_cached_reads_on_every_worker_see_other_clients_latest_writes(
    clients: list[Client],
) -> None:
    """Each client has read the key before, so that its worker has a copy."""
    for number in range(5):
        for writer in clients:
            writer.put("seen", f"{number}")
            assert {client.get("seen").value for client in clients} == {b"%d" % number}
        clients[0].delete("seen")
        assert {client.get("seen") for client in clients} == {None}


def test_worker_caches_are_invalidated_by_a_large_range_delete(clients: list[Client]) -> None:
    for first in range(0, 1100, 100):
        clients[0].txn().then(*(put(f"many/{first + each}", "v") for each in range(100))).commit()
    for _ in range(3):
        assert {client.get("many/7").value for client in clients} == {b"v"}
    clients[0].delete("many/", prefix=True)
    assert {client.get("many/7") for client in clients} == {None}


def test_workers_return_the_current_value_as_it_changes_between_small_and_large(
    clients: list[Client],
) -> None:
    for size in (10, 100_000, 20, 1_000_000, 0):
        clients[0].put("large", bytes(size))
        assert {len(client.get("large").value) for client in clients} == {size}


def test_watches_on_all_workers_see_a_leased_put_and_its_revocation(clients: list[Client]) -> None:
    with ExitStack() as stack:
        watches = [stack.enter_context(client.watch("w", prefix=True)) for client in clients]
        lease = clients[0].lease(60)
        clients[1].put("w/1", "a", lease=lease)
        lease.revoke()
        for watch in watches:
            assert [(event.key, event.value) for event in (watch.get(60), watch.get(60))] == [
                (b"w/1", b"a"),
                (b"w/1", b""),
            ]


def test_a_large_snapshot_streams_completely_through_a_worker(clients: list[Client]) -> None:
    """A snapshot is far larger than what may be under way to a client."""
    for number in range(12):
        clients[0].put(f"filling/{number}", os.urandom(1_000_000))
    assert sum(map(len, clients[0].maintenance.snapshot())) > 12_000_000


def test_a_slow_watcher_on_a_server_with_worker_processes_gets_every_event_in_order(
    clients: list[Client],
) -> None:
    """More comes than a stream may hold on either side while it is not read."""
    with clients[0].watch("slow") as watch:
        for number in range(40):
            clients[1].put("slow", b"%d " % number + bytes(200_000))
        got = [watch.get(60).value.split()[0] for _ in range(40)]
    assert got == [b"%d" % number for number in range(40)]


def test_errors_pass_through_a_worker_with_their_original_text(clients: list[Client]) -> None:
    with pytest.raises(EtcdError, match="required revision is a future revision"):
        clients[0].get("k", revision=10**9)


def test_json_gateway_and_metrics_requests_work_on_a_server_with_workers(
    server: Server, clients: list[Client]
) -> None:
    clients[0].put("json", "1")
    body = json.dumps({"key": "anNvbg=="}).encode()
    with urlopen(f"{server.url}/v3/kv/range", body) as response:
        assert json.load(response)["kvs"][0]["value"] == "MQ=="

    def counted() -> float:
        """Of a method that no other test here calls."""
        with urlopen(f"{server.url}/metrics") as response:
            return sum(
                float(line.split()[-1])
                for line in response.read().decode().splitlines()
                if line.startswith("grpc_server_handled_total") and '"LeaseLeases"' in line
            )

    for client in clients:
        client.leases()
    wait_until(lambda: counted() == CLIENTS, "the workers' counters")


def test_a_killed_worker_is_replaced_and_its_clients_reconnect_without_missing_events(
    server: Server,
) -> None:
    before = workers(server)
    assert len(before) == WORKERS
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(server.endpoint)) for _ in range(CLIENTS)]
        watches = [stack.enter_context(client.watch("alive")) for client in clients]
        os.kill(before[0], signal.SIGKILL)
        with Client(server.endpoint) as newcomer:
            newcomer.put("alive", "yes")
        # Clients of the dead one connect again, and miss nothing.
        assert {watch.get(60).value for watch in watches} == {b"yes"}
        assert {client.get("alive").value for client in clients} == {b"yes"}
    wait_until(lambda: len(workers(server)) == WORKERS, "another worker")
    assert before[1] in workers(server)
    told = [line["reason"] for line in server.log() if "a worker has ended" in line["msg"]]
    assert told == [f"process {before[0]} ended with -9"]


def test_the_main_process_serves_clients_itself_while_workers_keep_crashing_at_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    hook = tmp_path / "sitecustomize.py"

    def endings() -> int:
        return sum("a worker has ended" in line["msg"] for line in server.log())

    def served_by_worker() -> bool:
        before = sockets(worker)
        with Client(server.endpoint) as client:
            client.get("k")
            return bool(sockets(worker) - before)

    with running(PYKVD, ["--workers=1"]) as server:
        hook.write_text("import os; os._exit(3)")
        os.kill(*workers(server), signal.SIGKILL)
        wait_until(lambda: endings() > 1, "a replacement to fail")
        with (
            Client(server.endpoint) as client,
            urlopen(f"{server.url}/readyz", timeout=60) as ready,
        ):
            assert (client.put("k", "v").revision, ready.status) == (2, 200)
        standing_in = listening(server.pid)
        hook.unlink()
        wait_until(lambda: listening(server.pid) < standing_in, "a replacement to serve")
        (worker,) = workers(server)
        assert served_by_worker()


def descriptors(pid: int) -> list[str]:
    found = []
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):
            found.append(os.readlink(each))
    return found


def sockets(pid: int) -> set[str]:
    return {each for each in descriptors(pid) if each.startswith("socket:")}


def listening(pid: int) -> int:
    """The number of a process's descriptors of listening TCP sockets."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    names = {f"socket:[{row[9]}]" for row in rows if row[3] == "0A"}
    return sum(each in names for each in descriptors(pid))


def test_permissions_are_enforced_for_values_cached_in_workers(
    server: Server, clients: list[Client]
) -> None:
    root = clients[0]
    root.put("secret", "1")
    for client in clients:
        client.get("secret")
    for name in ("root", "guest"):
        root.auth.add_user(name, "pw")
    root.auth.add_role("root")
    root.auth.grant_role("root", "root")
    root.auth.enable()
    with (
        Client(server.endpoint, user="guest", password="pw") as guest,
        Client(server.endpoint, user="root", password="pw") as chief,
    ):
        for client in clients:
            with pytest.raises(EtcdError, match="user name is empty"):
                client.get("secret")
        with pytest.raises(PermissionDenied):
            guest.get("secret")
        chief.put("secret", "2")
        chief.auth.disable()
    assert {client.get("secret").value for client in clients} == {b"2"}


def test_a_second_server_cannot_share_the_port_of_a_server_with_workers(server: Server) -> None:
    """Workers share a port among themselves, and with no other server."""
    with running(PYKVD) as other:
        other.stop()
        other.client_port, other.flags = server.client_port, ("--workers=1",)
        with pytest.raises(ServerError, match="address already in use"):
            other.start()


def test_a_worker_of_another_version_exits_and_asks_for_a_server_restart() -> None:
    """After an upgrade a server that still runs cannot start new workers, and hears why."""
    command = [sys.executable, "-m", "pykvd.server.workers", "0", "0.0.1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "restart the server" in done.stderr


def test_workers_exit_when_the_main_process_stops_or_is_killed() -> None:
    """Workers leave with the main process, however it ends."""
    with running(PYKVD, ["--workers=1"]) as one:
        (worker,) = workers(one)
        with Client(one.endpoint) as client:
            client.put("k", "v")
            assert one.stop() == 0
        assert not Path(f"/proc/{worker}").exists()
        one.start()
        (worker,) = workers(one)
        with Client(one.endpoint) as client:
            assert client.get("k").value == b"v"
        one.kill()
        wait_until(lambda: not Path(f"/proc/{worker}").exists(), "the worker to leave")
