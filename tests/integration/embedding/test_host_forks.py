"""Forks and subprocesses of a program that runs a server."""

import socket
import ssl
import subprocess
from contextlib import ExitStack, suppress

import pytest

import pykvd
from tests.harness import free_port
from tests.integration.embedding.hosts import TIMEOUT, command, host


def test_forked_children_exit_cleanly_after_embedded_servers_and_clients_resolve_host_names(
    tmp_path,
):
    program = """
        def fork():
            print(wait_for(os.fork() or sys.exit(0)), flush=True)

        home, *urls = sys.argv[1:]
        a, b = (
            pykvd.serve(pykvd.Config(
                name=name, listen_peer_urls=url, initial_advertise_peer_urls=url,
                initial_cluster="a={},b={}".format(*urls), heartbeat_interval=50,
                election_timeout=500,
            ), data_dir=f"{home}/{name}", port=0)
            for name, url in zip("ab", urls)
        )

        async def dial():
            from pykvd.net.http.client import fetch
            async with pykvd.AsyncClient(f"localhost:{a.port}") as client:
                await client.put("k", "v")
            await fetch("GET", f"http://localhost:{a.port}/version", tls=None)

        a.begin()
        with b, a:
            import uvloop
            fork()
            uvloop.run(dial())
        fork()
    """
    urls = [f"http://localhost:{free_port()}" for _ in range(2)]
    assert host(program, tmp_path, *urls) == ["0", "0"]


def test_a_fork_that_exits_the_servers_async_block_does_not_stop_the_parents_server():
    program = """
        async def main():
            async with pykvd.Server() as server:
                child = os.fork()
                if child:
                    print(wait_for(child))
                    async with pykvd.AsyncClient(server.endpoint) as client:
                        print((await client.put("k", "v")).revision)
            if not child:
                os._exit(0)
        asyncio.run(main())
    """
    assert host(program) == ["0", "2"]


@pytest.mark.parametrize(
    "child",
    [
        "os.fork() or (print(flush=True), sys.stdin.read(), os._exit(0))",
        "subprocess.Popen([sys.executable, '-uc', 'print(); open(0).read()'], close_fds=False)",
    ],
    ids=["fork", "subprocess"],
)
def test_a_child_process_outliving_an_embedded_server_keeps_no_file_lock_port_or_connection(
    tmp_path, child
):
    program = f"""
        import subprocess
        pykvd.serve(pykvd.Config(
            data_dir=sys.argv[1], listen_client_urls=sys.argv[2], listen_peer_urls=(), auto_tls=True
        )).start()
        print(flush=True)
        input()
        child = {child}
        signal.pause()
    """
    plain, secure = (("127.0.0.1", free_port()) for _ in range(2))
    urls = f"http://127.0.0.1:{plain[1]},https://127.0.0.1:{secure[1]}"
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(command(program, tmp_path, urls), **pipes) as parent, ExitStack() as ends:
        ends.callback(parent.communicate)  # ends the child, and waits for it
        ends.callback(parent.kill)
        assert parent.stdout.readline()
        connections = [
            ends.enter_context(socket.create_connection(plain, TIMEOUT)),
            ends.enter_context(tls.wrap_socket(socket.create_connection(secure, TIMEOUT))),
        ]
        for each in connections:
            each.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert each.recv(1)
        parent.stdin.write(b"\n")
        assert parent.stdout.readline()
        parent.kill()
        parent.wait()
        with pykvd.serve(data_dir=tmp_path, port=plain[1]) as server, server.client() as client:
            assert client.put("k", "v").revision == 2
        for each in connections:
            with suppress(ConnectionError):
                while each.recv(4096):
                    pass


def test_a_forked_child_keeps_the_applications_descriptors_and_can_run_its_own_server():
    program = """
        with pykvd.serve() as closed, pykvd.Client(closed.endpoint) as client:
            client.put("k", "v")
        pipes = [os.pipe() for _ in range(30)]  # with the numbers that the server had
        with pykvd.serve() as server:
            endpoint = server.endpoint
            if not (child := os.fork()):
                assert all(os.write(w, b"x") and os.read(r, 1) for r, w in pipes)
                with pykvd.serve() as own, pykvd.Client(endpoint) as client:
                    own.client().put("k", "own")
                    client.put("k", "child")
                sys.exit(0)
            print(wait_for(child), server.client().get("k").value)
    """
    assert host(program) == ["0 b'child'"]
