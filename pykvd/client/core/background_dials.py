"""Whether a connection may be dialled in the background, for other callers to use."""

import _thread
from types import BuiltinFunctionType

from pykvd.client.runtime.threads import in_greenlet


def may_dial_in_background() -> bool:
    """False after gevent's `patch_all(thread=False)`: a socket then serves only its own thread."""
    return not (in_greenlet() and isinstance(_thread.start_new_thread, BuiltinFunctionType))
