"""Turns auth on in a store that is being made, with a root whose password is in a private file."""

import os
import stat
from base64 import b64encode
from functools import partial
from hashlib import sha256
from pathlib import Path

import bcrypt

from pykvd.common.files import durable, owners
from pykvd.common.files.oserrors import opening
from pykvd.offline.snapshot_file import RestoreError
from pykvd.pb.auth_pb2 import Role, User
from pykvd.store.auth.store import ENABLED, ROOT
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import AUTH_TABLE, ROLE_TABLE, USER_TABLE

_PASSWORD_BYTES = 16
#: bcrypt ignores what a password has beyond this many bytes.
_LONGEST_PASSWORD = 72


def enable_auth(store: Environment, password_file: Path) -> None:
    """Turn auth on, and give root the password in a file. Raises RestoreError.

    A missing file gets a random password. An existing one stays, since another store may use it.
    """
    password = _password_in(password_file)
    name = ROOT.encode()
    root = User(name=name, password=bcrypt.hashpw(password, _salt_for(password)), roles=[ROOT])
    entries: dict[tuple[str, bytes], bytes | None] = {
        (AUTH_TABLE, ENABLED): b"1",
        (USER_TABLE, name): root.SerializeToString(),
        (ROLE_TABLE, name): Role(name=name).SerializeToString(),
    }
    store.write([], [], entries)


def _password_in(file: Path) -> bytes:
    try:
        if not os.path.lexists(file):
            # Create the file in place: a rename could replace the password of a concurrent run.
            with open(file, "x", opener=partial(os.open, mode=0o600)) as new:
                owners.give_file(new.fileno(), owners.owner_for(file.parent))
                print(os.urandom(_PASSWORD_BYTES).hex(), file=new)
            durable.sync(file)
            durable.sync(file.parent)
        mode = file.lstat().st_mode
        is_private = stat.S_ISREG(mode) and not mode & (stat.S_IRWXG | stat.S_IRWXO)
        password = file.read_bytes().strip() if is_private else b""
    except OSError as error:
        raise RestoreError(f"cannot keep root's new password: {opening(error)}") from None
    if not _PASSWORD_BYTES <= len(password) <= _LONGEST_PASSWORD:
        raise RestoreError(
            f"{file} exists, and is no file of mode 0600 with a password of {_PASSWORD_BYTES} to "
            f"{_LONGEST_PASSWORD} bytes: change its mode, or move it away"
        )
    return password


def _salt_for(password: bytes) -> bytes:
    """Derive bcrypt's salt, so that members which are made separately store the same hash.

    The password is random, so a random salt would add nothing.
    """
    digits = b64encode(sha256(password).digest(), b"./")
    # The last of a salt's 22 digits has only two free bits.
    return b"$2b$10$" + digits[:21] + b"."
