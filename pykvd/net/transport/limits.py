"""Every bound of the transport in one place, each with its reason."""

from typing import Final, NamedTuple

UNLIMITED_STREAMS: Final = 2**32 - 1


class Limits(NamedTuple):
    """Bounds of one server. Sizes are bytes, times are seconds, and 0 turns a timeout off."""

    # The fields below limit the size of requests.
    max_message_bytes: int = 1_572_864 + 524_288
    """One request message, compressed or not: etcd's max-request-bytes plus its fixed overhead."""
    max_buffered_request_bytes: int = 64 << 20
    """Incomplete messages of all streams of one connection.

    Otherwise many unfinished messages could fill memory.
    """
    max_header_list_bytes: int = 64 << 10
    """One decoded header list (RFC 9113 6.5.2); enough for a JWT, too little for an HPACK bomb.

    A longer one ends the call; it is still read to its end, because later calls refer to it.
    """
    max_header_block_bytes: int = 1 << 20
    """One compressed header block over all its CONTINUATION frames; more ends the connection."""
    max_continuations: int = 80
    """CONTINUATION frames of one block: the longest block needs 64."""
    max_frame_bytes: int = 16 << 10
    """One frame's payload. This is HTTP/2's least; with more, streams alternate less often."""

    # The fields below limit streams, flow-control windows and queued output.
    max_concurrent_streams: int = UNLIMITED_STREAMS
    """Open streams per connection.

    The largest number means that no limit is advertised, as in etcd by default.
    """
    max_streams_hard: int = 100_000
    """Open streams per connection even if no limit is advertised; each takes about a kilobyte."""
    stream_window_bytes: int = 1 << 20
    """Receive window of a stream.

    Large enough that a request of the usual size never waits for an update.
    """
    connection_window_bytes: int = 8 << 20
    """Receive window of a connection."""
    paced: bool = True
    """Whether flow control holds clients back (`pacing`).

    The window of a connection then starts at HTTP/2's default, and grows as it is used.
    """
    stream_high_water: int = 1 << 20
    """Queued bytes above which a stream counts as slow."""
    stream_low_water: int = 256 << 10
    """Queued bytes at which a slow stream counts as writable again."""
    socket_buffer_bytes: int = 256 << 10
    """Bytes in the socket's buffer above which streams keep their data queued."""
    stalled_output_bytes: int = 4 << 20
    """Bytes in the socket's buffer above which reading from the connection pauses.

    This is for clients that send requests and do not read the responses.
    """

    max_queued_reply_bytes: int = 512 << 20
    """Queued replies of one client. Above it new calls are refused with REFUSED_STREAM, which
    clients retry. A single reply may be larger."""

    # The fields below limit abusive clients, per connection. A useful frame resets the count of
    # frames without content.
    max_idle_frames: int = 10_000
    """Frames without content in a row: SETTINGS, PRIORITY, WINDOW_UPDATE, empty DATA.

    A client with thousands of streams may send a few for each.
    """
    reset_burst: int = 5_000
    """New streams that a client may reset at once, before any response (CVE-2023-44487)."""
    resets_per_second: float = 500.0
    """Rate at which that budget recovers."""
    ping_strikes: int = 2
    """Pings that may come too early; the next one ends the connection (as grpc-go)."""

    max_handshakes: int = 10_000
    """TLS handshakes in progress, of all clients; above it the oldest is dropped."""

    # The fields below are the timeouts of handshakes, keepalive pings and closing connections.
    handshake_timeout: float = 10.0
    """From the connection's start to the end of the TLS handshake and of all checks."""
    preface_timeout: float = 10.0
    """From the connection's start to the complete client preface and SETTINGS."""
    keepalive_min_time: float = 5.0
    """Least time between client pings while streams are open (--grpc-keepalive-min-time)."""
    keepalive_min_time_idle: float = 7200.0
    """Least time between client pings while no stream is open."""
    keepalive_interval: float = 7200.0
    """Silence after which the server pings (--grpc-keepalive-interval)."""
    keepalive_timeout: float = 20.0
    """Timeout for the response to the server's ping (--grpc-keepalive-timeout)."""
    drain_ping_timeout: float = 1.0
    """Timeout for the ping that shows that the client has read the first GOAWAY."""
    goaway_linger: float = 1.0
    """After a fatal error, time for the client to read the reason before the socket is closed."""

    # The fields below apply to the server as a whole, and not to each connection.
    max_connections: int = 20_000
    """Open connections of one server; more are closed at once."""
    for_peers: bool = False
    """Whether its connections may use the file descriptors that clients cannot take."""
    http2: bool = True
    """Whether HTTP/2 is served. If not, its clients are cut off before they count as connected."""

    @property
    def streams_allowed(self) -> int:
        """The effective number of open streams per connection."""
        return min(self.max_concurrent_streams, self.max_streams_hard)


class ClientLimits(NamedTuple):
    """Bounds of a client's connection, in bytes."""

    stream_window_bytes: int = 4 << 20
    """Bytes that a server may send on a stream before they are read."""
    connection_window_bytes: int = 64 << 20
    """Unread bytes of all streams together; more than a few slow readers can use up."""
    max_header_list_bytes: int = 64 << 10
    """Decoded headers of one response."""
    max_message_bytes: int = 2**32 - 1
    """One message of a response; the default is the most that gRPC's length prefix allows."""
    stream_high_water: int = 1 << 20
    """Queued bytes of a call above which it is congested."""
    stream_low_water: int = 256 << 10
    """Queued bytes at which it is no longer congested."""
