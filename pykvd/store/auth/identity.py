"""The identity of a caller."""

from struct import Struct
from typing import NamedTuple

_HEAD = Struct("<QI")


class Identity(NamedTuple):
    """A user's name and the auth revision at which it was established; 0 stands for no user."""

    user: str
    revision: int

    def encode(self) -> bytes:
        """Encode for the log: revision u64, length of the name u32, name in UTF-8."""
        name = self.user.encode()
        return _HEAD.pack(self.revision, len(name)) + name

    @classmethod
    def decode(cls, data: bytes, offset: int) -> tuple["Identity", int]:
        """Read back what `encode` wrote; returns where it ends."""
        revision, length = _HEAD.unpack_from(data, offset)
        start = offset + _HEAD.size
        end = start + length
        return cls(data[start:end].decode(), revision), end


#: The identity of the server itself, which passes all checks.
ITSELF = Identity("root", (1 << 64) - 1)
#: The same for a transaction that frees more than it stores: from level 3 on no quota refuses it.
UNMETERED = Identity("root", (1 << 64) - 2)
#: What logs and samples call both. In the log of Raft they stay root, for older releases.
SERVER = "(server)"


def shown(user: str) -> str:
    """A user's name for logs and samples; quoted if a certificate or an old store has `SERVER`."""
    return f'"{user}"' if user == SERVER else user


def name_of(caller: Identity | None) -> str:
    """The name of a caller for logs and samples; empty without one."""
    if caller is None:
        return ""
    return SERVER if caller.revision >= UNMETERED.revision else shown(caller.user)
