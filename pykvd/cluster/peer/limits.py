"""The size limits and timeouts of the peer service in one place, each with its reason."""

from dataclasses import dataclass

from pykvd.config.sizes import MAX_REQUEST_BYTES, PEER_OVERHEAD_BYTES
from pykvd.net.transport.limits import ClientLimits, Limits


# The limits on one member's traffic with the others. Sizes are bytes, times are seconds.
@dataclass(frozen=True, slots=True)
class PeerLimits:
    """Bounds of one member's traffic with the others. Sizes are bytes, times are seconds."""

    max_message_bytes: int = MAX_REQUEST_BYTES + PEER_OVERHEAD_BYTES
    """One gRPC message. A raft message cannot be cut, and an append holds at least one entry."""
    max_batch_bytes: int = 1 << 20
    """Raft messages of one loop iteration travel as one gRPC message up to about this size."""
    queue_bytes: int = MAX_REQUEST_BYTES + (32 << 20)
    """Bytes of raft messages queued for one peer; above it the oldest are dropped, those that Raft
    repeats first. A single larger message is allowed."""
    queue_messages: int = 8192
    """The same limit as a number of messages."""
    stream_high_water: int = 1 << 20
    """Bytes held back by windows or socket above which a stream takes no more."""
    stream_low_water: int = 256 << 10
    """Bytes held back at which a congested stream takes messages again."""
    stream_window_bytes: int = 4 << 20
    """Receive window of a stream: the most that a stopped peer adds to the queue."""
    connection_window_bytes: int = 16 << 20
    """Receive window of a connection."""
    max_frame_bytes: int = 64 << 10
    """One HTTP/2 frame. With the default of 16 KiB a snapshot takes a fifth more time."""
    max_header_list_bytes: int = 16 << 10
    """Decoded headers of one response."""

    max_connections: int = 1024
    """Open connections of the peer listener; members need two or three each."""
    connect_timeout: float = 2.0
    """Timeout from connecting to the peer's response on the first stream."""
    keepalive_interval: float = 2.0
    """Silence after which a PING asks whether the peer is still there."""
    keepalive_timeout: float = 3.0
    """Timeout for the PING's response; then the connection counts as lost (half-open peers)."""
    close_timeout: float = 0.3
    """Time for a peer to take the remaining output when this member disconnects."""
    redial_pause: float = 0.002
    """Redial almost at once after a stable connection breaks: a refusal shows a dead leader."""
    backoff_min: float = 0.1
    """First pause between two attempts to connect."""
    backoff_max: float = 2.0
    """Longest pause; also the pause after a refusal."""
    max_strangers: int = 16
    """Senders that this member does not know as members yet, but responds to."""
    max_calls: int = 1024
    """Forwarded calls in progress at a time."""

    chunk_bytes: int = 256 << 10
    """Data of one snapshot chunk."""
    max_snapshot_bytes: int = 64 << 30
    """The largest snapshot that is accepted."""
    progress_bytes: int = 4 << 20
    """Bytes after which the receiver of a snapshot reports its progress."""
    snapshot_attempts: int = 5
    """Consecutive attempts without progress after which a snapshot is given up."""
    snapshot_stall_timeout: float = 10.0
    """Time without progress after which a transfer counts as cut."""

    def client(self) -> ClientLimits:
        """Return these limits in the form that an outgoing connection to a peer takes."""
        return ClientLimits(
            stream_window_bytes=self.stream_window_bytes,
            connection_window_bytes=self.connection_window_bytes,
            max_header_list_bytes=self.max_header_list_bytes,
            max_message_bytes=self.max_message_bytes,
            stream_high_water=self.stream_high_water,
            stream_low_water=self.stream_low_water,
        )

    def listener(self) -> Limits:
        """Return these limits in the form that the peer listener takes."""
        return Limits(
            max_connections=self.max_connections,
            max_message_bytes=self.max_message_bytes,
            max_buffered_request_bytes=self.max_message_bytes + self.connection_window_bytes,
            stream_window_bytes=self.stream_window_bytes,
            connection_window_bytes=self.connection_window_bytes,
            max_frame_bytes=self.max_frame_bytes,
            paced=False,
            for_peers=True,
            keepalive_min_time=self.keepalive_interval / 4,
            keepalive_min_time_idle=self.keepalive_interval / 4,
            keepalive_interval=self.keepalive_interval,
            keepalive_timeout=self.keepalive_timeout,
            max_concurrent_streams=2 * self.max_calls,
        )
