"""Splits and joins `host:port` and `[IPv6]:port`; callers word the errors as etcd does."""

MAX_PORT = 65535


class MissingPortError(ValueError):
    """The address has no port, or an IPv6 address lacks its brackets."""


class InvalidPortError(ValueError):
    """The port is not a number up to 65535."""


def split_host_port(
    address: str, default_port: int | None = None, *, bare_ipv6: bool = False
) -> tuple[str, int]:
    """Return the host, without brackets and empty for `:port`, and the port.

    The zone of an IPv6 address follows `%25`, as in a URL (RFC 6874), or a plain `%`.
    `bare_ipv6` also takes `::1:2379`. Raises MissingPortError, InvalidPortError.
    """
    host, colon, port = address.rpartition(":")
    if not colon or port.endswith("]"):
        host = address
        port = ""
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not host.endswith("%25"):
            host = host.replace("%25", "%", 1)
    elif ":" in host and not bare_ipv6:
        raise MissingPortError(address)
    if not port:
        if default_port is None:
            raise MissingPortError(address)
        return host, default_port
    digits = port.lstrip("0") or "0"
    if not (port.isascii() and port.isdigit() and len(digits) <= 5 and int(digits) <= MAX_PORT):
        raise InvalidPortError(port)
    return host, int(digits)


def join_host_port(host: str, port: int) -> str:
    """Join a host and a port to `host:port`, with an IPv6 address spelled as in a URL."""
    return f"[{host.replace('%', '%25')}]:{port}" if ":" in host else f"{host}:{port}"


def is_ip(host: str) -> bool:
    """Whether a host is an IP address, and not a name."""
    # `ipaddress` is imported late, so that clients start without loading it.
    from ipaddress import ip_address  # noqa: PLC0415

    try:
        ip_address(host)
    except ValueError:
        return False
    return True
