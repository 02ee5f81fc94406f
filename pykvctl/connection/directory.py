"""A directory of `pykvd.open` as an endpoint."""

import os
from pathlib import Path

from pykvctl.errors import CommandError, ExitCode
from pykvd.common.version import VERSION
from pykvd.daemon.attachment import Attachment
from pykvd.daemon.protocol import Hello


def attach(directory: str, timeout_s: float) -> Attachment:
    """Attach to the server of a `pykvd.open` directory, starting it if needed.

    Raises CommandError.
    """
    attachment = Attachment(directory, Hello("tool", VERSION))
    if os.access(directory, os.X_OK) and not os.path.exists(attachment.files.lock):
        # Import late, because the server's modules take a while to load.
        from pykvd.offline.application import is_restored_alone  # noqa: PLC0415

        if not is_restored_alone(Path(directory)):
            text = f"{directory} is no directory of pykvd.open: name the server's address"
            raise CommandError(text, ExitCode.BAD_CONNECTION)
    try:
        attachment.open(timeout_s)
    except OSError as error:
        raise CommandError(str(error), ExitCode.BAD_CONNECTION) from None
    return attachment
