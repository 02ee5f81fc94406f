"""Warns of results that do nothing until they are used, as Python does of coroutines."""

from pykvd.client.runtime.log import logger
from pykvd.common.caller_warnings import warn_caller


class Reminder:
    """Gives a RuntimeWarning with `text` when it is dropped; an empty text gives none."""

    __slots__ = ("text",)

    def __init__(self, text: str = "") -> None:
        self.text = text

    def __del__(self) -> None:
        if self.text:
            try:
                warn_caller(self.text)
            except RuntimeWarning:  # `-W error`, but nothing can be raised from here
                logger().warning("%s", self.text)
