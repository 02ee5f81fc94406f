"""What runs in Windows' Python."""

from xmlrpc.client import ServerProxy

PORT = 27379


def ask(function, *arguments):
    """Call a function of `launcher.py`."""
    with ServerProxy(f"http://127.0.0.1:{PORT}", allow_none=True) as launcher:
        return getattr(launcher, function)(*arguments)
