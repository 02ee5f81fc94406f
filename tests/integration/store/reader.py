"""A gRPC call whose answer comes only as fast as the test takes it."""

import asyncio
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events

from pykvd.net.transport import frame_message


class Reader:
    """One call on a connection of its own, with HTTP/2's least windows."""

    def __init__(self, port, path, request, headers=()):
        self._address = "127.0.0.1", port
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self._h2.initiate_connection()
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
        self._h2.send_headers(1, [*fields.items(), ("content-type", "application/grpc"), *headers])
        self._h2.send_data(1, frame_message(request.SerializeToString()), end_stream=True)
        self.data = bytearray()
        #: The code and the text, or the code of a reset, once the call has ended.
        self.status = None

    async def __aenter__(self):
        self._reader, self._writer = await asyncio.open_connection(*self._address)
        self._writer.write(self._h2.data_to_send())
        return self

    async def __aexit__(self, *_):
        self._writer.close()
        await self._writer.wait_closed()

    async def take(self, size=1 << 40):
        """Read until it has `size` bytes, or to the end; returns the status."""
        while len(self.data) < size and not self.status:
            received = await asyncio.wait_for(self._reader.read(1 << 16), 60)
            assert received, "the connection was closed"
            for event in self._h2.receive_data(received):
                if isinstance(event, h2.events.DataReceived):
                    self.data += event.data
                    self._h2.acknowledge_received_data(len(event.data), 1)
                elif isinstance(event, h2.events.StreamReset):
                    self.status = self.status or event.error_code
                elif "grpc-status" in (fields := dict(getattr(event, "headers", ()))):
                    self.status = (
                        int(fields["grpc-status"]),
                        unquote(fields.get("grpc-message", "")),
                    )
            self._writer.write(self._h2.data_to_send())
        return self.status

    @property
    def message(self):
        """The only message, which must be whole."""
        assert int.from_bytes(self.data[:5]) == len(self.data) - 5
        return bytes(self.data[5:])
