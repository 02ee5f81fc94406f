"""The optional method `reconnect` of a transport; see `pykvd.client.transport`."""


def reconnect(transport: object) -> None:
    """Let later calls use a new connection, if the transport can do that."""
    method = getattr(transport, "reconnect", None)
    # A custom transport may have an option of that name.
    if callable(method):
        method()
