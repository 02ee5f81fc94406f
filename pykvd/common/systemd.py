"""Reports the service's state to systemd (sd_notify(3)), if systemd has started it."""

import os
import socket

from pykvd.common.logs import get_logger

READY = "READY=1"
STOPPING = "STOPPING=1"

_log = get_logger("server")


def notify_ready() -> None:
    """Report that the service takes requests."""
    if notify(READY):
        _log.info("successfully notified init daemon")


def notify(state: str) -> bool:
    """Send a state to the socket that NOTIFY_SOCKET names; whether it was sent."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return False
    # A leading "@" names a socket in Linux's abstract namespace.
    if address.startswith("@"):
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.connect(address)
            sender.sendall(state.encode())
    except OSError as error:
        _log.warn("failed to notify init daemon", state=state, error=error)
        return False
    return True
