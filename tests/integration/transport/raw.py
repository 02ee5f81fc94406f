"""A client that writes HTTP/2 frames by hand."""

import asyncio

from hpack import Encoder

from pykvd.net.transport import frame_message, frames


class Raw:
    """A client that writes frames by hand."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.encoder = Encoder()
        self.next_stream_id = 1

    @classmethod
    async def connect(cls, target: str, opening: bytes | None = None) -> "Raw":
        host, port = target.split(":")
        raw = cls(*await asyncio.open_connection(host, int(port)))
        raw.writer.write(
            frames.CLIENT_PREFACE + frames.settings_frame({}) if opening is None else opening
        )
        return raw

    def request(self, path: str, message: bytes = b"", *, end_stream: bool = True) -> bytes:
        block = self.encoder.encode(
            [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", path),
                ("content-type", "application/grpc"),
            ]
        )
        stream_id, self.next_stream_id = self.next_stream_id, self.next_stream_id + 2
        body = frame_message(message)
        flags = frames.END_STREAM if end_stream else 0
        return (
            frames.headers_frame(stream_id, block, end_stream=False)
            + frames.frame_header(len(body), frames.DATA, flags, stream_id)
            + body
        )

    async def frame(self) -> tuple[int, int, bytes]:
        """(type, stream id, payload) of the next frame."""
        header = await self.reader.readexactly(9)
        high, low, kind, _, stream_id = frames.unpack_header(header, 0)
        return kind, stream_id, await self.reader.readexactly(high << 8 | low)

    async def frame_of(self, wanted: int) -> tuple[int, bytes]:
        """(stream id, payload) of the next frame of a type."""
        while True:
            kind, stream_id, payload = await self.frame()
            if kind == wanted:
                return stream_id, payload

    async def ended(self) -> bool:
        """Read to the end of the connection."""
        try:
            while await self.reader.read(65_536):
                pass
        except ConnectionError:
            pass
        return True

    def close(self) -> None:
        self.writer.close()

    def abort(self) -> None:
        self.writer.transport.abort()
