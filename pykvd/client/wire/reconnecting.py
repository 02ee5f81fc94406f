"""The optional method `reconnect` of a transport; see `pykvd.client.transport`."""


def reconnect(transport: object) -> None:
    """Let later calls use a new connection, if the transport can do that."""
    if method := getattr(transport, "reconnect", None):
        method()
