"""The identity of a caller."""

from struct import Struct
from typing import NamedTuple

_HEAD = Struct("<QI")


class Identity(NamedTuple):
    """An authenticated caller: the user's name and the auth revision at which it was identified.

    Revision 0 stands for no user.
    """

    user: str
    revision: int

    def encode(self) -> bytes:
        """Encode for the log: revision u64, length of the name u32, name in UTF-8."""
        name = self.user.encode()
        return _HEAD.pack(self.revision, len(name)) + name

    @classmethod
    def decode(cls, data: bytes, offset: int) -> tuple["Identity", int]:
        """Decode an identity at `offset` of `data`; return it and the offset of its end."""
        revision, length = _HEAD.unpack_from(data, offset)
        start = offset + _HEAD.size
        end = start + length
        return cls(data[start:end].decode(), revision), end


#: The identity of the server itself, which passes all checks.
ITSELF = Identity("root", (1 << 64) - 1)
#: The server's identity for a transaction that frees more space than it stores. From feature level
#: 3 on, no quota refuses such a transaction.
UNMETERED = Identity("root", (1 << 64) - 2)
#: The name under which log lines and request samples show the server's own identities. In the Raft
#: log their name stays root, for older releases.
SERVER = "(server)"


def shown(user: str) -> str:
    """Return a user's name for log lines; quoted if it could be mistaken for the server's own name.

    A certificate or an old store may have a user called `SERVER`.
    """
    return f'"{user}"' if user == SERVER else user


def name_of(caller: Identity | None) -> str:
    """The name of a caller for logs and samples; empty without one."""
    if caller is None:
        return ""
    return SERVER if caller.revision >= UNMETERED.revision else shown(caller.user)
