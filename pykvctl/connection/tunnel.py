"""TLS that gRPC for Python does not support: without verification, or with Go's key usages.

gRPC connects without TLS to a Unix socket that only this user can reach; from there each connection
is forwarded to the server over Python's TLS. A command that is killed leaves the socket behind,
in the directory for temporary files.
"""

import asyncio
import shutil
import tempfile
import threading
from contextlib import suppress
from pathlib import Path
from ssl import SSLCertVerificationError

from pykvctl.connection.endpoints import Endpoint
from pykvd.client.wire.tls import TLS

CHUNK_BYTES = 1 << 16


class Tunnel:
    """Serves one endpoint from a thread until closed; `target` is what gRPC is to dial.

    A connection that cannot be made within `timeout_s` is closed, which gRPC takes for a failure of
    the server; `refusal` says why the server's certificate was last refused.
    """

    def __init__(self, endpoint: Endpoint, tls: TLS, timeout_s: float) -> None:
        self._endpoint = endpoint
        self._timeout_s = timeout_s
        self._tls = tls
        self.refusal = ""
        self._folder = Path(tempfile.mkdtemp(prefix="pykvctl-"))
        self.target = f"unix:{self._folder / 'tls'}"
        self._loop = asyncio.new_event_loop()
        self._ending = asyncio.Event()
        self._connections: set[asyncio.Task[None]] = set()
        listening = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(listening,), daemon=True)
        self._thread.start()
        listening.wait()

    def close(self) -> None:
        """End all connections."""
        self._loop.call_soon_threadsafe(self._ending.set)
        self._thread.join()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _run(self, listening: threading.Event) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve(listening))
        finally:
            listening.set()

    async def _serve(self, listening: threading.Event) -> None:
        path = self.target.removeprefix("unix:")
        server = await asyncio.start_unix_server(self._connect, path)
        listening.set()
        await self._ending.wait()
        server.close()
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections)

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection of gRPC's."""
        connection = asyncio.current_task()
        assert connection is not None
        self._connections.add(connection)
        try:
            await self._join(reader, writer)
        except SSLCertVerificationError as error:
            self.refusal = f"tls: failed to verify certificate: x509: {error.verify_message}"
        except (OSError, ValueError):
            pass  # The server cannot be reached, or cannot be named.
        except asyncio.CancelledError:
            writer.transport.abort()  # The end of the tunnel is not an error.
        finally:
            writer.close()
            self._connections.discard(connection)

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass everything on in both directions until either side ends."""
        async with asyncio.timeout(self._timeout_s):
            far_reader, far_writer = await self._dial()
        pumps = [
            asyncio.ensure_future(_pump(reader, far_writer)),
            asyncio.ensure_future(_pump(far_reader, writer)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            far_writer.transport.abort()

    async def _dial(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        self.refusal = ""
        target, context, name = self._endpoint.target, self._tls.context, self._tls.server_name
        if target.startswith("unix:"):
            path = target.removeprefix("unix:")
            return await asyncio.open_unix_connection(
                path, ssl=context, server_hostname=name or "localhost"
            )
        host, _, port = target.rpartition(":")
        host = host.strip("[]")
        return await asyncio.open_connection(
            host, int(port), ssl=context, server_hostname=name or host
        )


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until either side ends."""
    with suppress(OSError):
        while chunk := await reader.read(CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()
