"""Protobuf output: the serialised response on standard output, no newline, no framing."""

from typing import TYPE_CHECKING

from pykvctl.output.printer import Printer

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvd.pb import rpc_pb2 as rpc


class ProtobufPrinter(Printer):
    """Prints responses as serialised protobuf messages, for other programs to read."""

    def message(self, message: "Message") -> None:
        """Write any response as serialised protobuf, without newline or framing."""
        self.streams.write(message.SerializeToString())

    def lease_grant(self, response: "rpc.LeaseGrantResponse") -> None:
        """Write only the response header, as etcdctl does for leases."""
        self.message(response.header)

    def lease_keep_alive(self, response: "rpc.LeaseKeepAliveResponse") -> None:
        """Write only the response header, as etcdctl does for leases."""
        self.message(response.header)

    def lease_time_to_live(self, response: "rpc.LeaseTimeToLiveResponse", *, keys: bool) -> None:  # noqa: ARG002
        """Write only the response header, as etcdctl does for leases."""
        self.message(response.header)

    def lease_list(self, response: "rpc.LeaseLeasesResponse") -> None:
        """Write only the response header, as etcdctl does for leases."""
        self.message(response.header)
