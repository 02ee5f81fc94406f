"""Tells what `backup restore --into` has deleted, and the commands that bring it back."""

import shlex
from collections.abc import Iterable, Sequence

from pykvctl.connection.endpoints import without_logins
from pykvctl.session import Session
from pykvd.client.history.differences import Difference
from pykvd.client.history.rescue_advice import counted, revert_command

#: The global flags that a command needs to reach the same cluster, and that hold no secret.
_CONNECTION_FLAGS = (
    "cacert",
    "cert",
    "key",
    "insecure_skip_tls_verify",
    "insecure_transport",
    "proxy",
)
#: A command must clear these to use --endpoints: the first conflicts, and the second overrides it.
_ENDPOINT_VARIABLES = ("ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV")


class Deletions:
    """Counts the keys that a restore deletes below `prefixes`, of which none is within another."""

    def __init__(self, prefixes: Sequence[bytes]) -> None:
        self._prefixes = prefixes
        self._count = 0
        self._is_exact = True
        #: For each prefix with deleted keys, the narrowest folder that has them all. A revert of
        #: that folder takes back the fewest good writes.
        self._folders: dict[bytes, bytes] = {}

    def note(self, written: Iterable[Difference]) -> None:
        """Count the deletions among changes that are written."""
        for key in (change.key for change in written if change.after is None):
            self._count += 1
            prefix = next(filter(key.startswith, self._prefixes))
            folder = self._folders.get(prefix, _folder_of(key))
            while not key.startswith(folder):
                folder = _folder_of(folder[:-1])
            self._folders[prefix] = max(prefix, folder, key=len)

    def note_unanswered(self, sent: Iterable[Difference]) -> None:
        """Count the deletions among changes that may have been written."""
        certain = self._count
        self.note(sent)
        self._is_exact = self._count == certain

    def tell(self, session: Session, into: str, revision: int) -> None:
        """Warn of the deleted keys, if any; the cluster at `into` had them at `revision`."""
        if not self._count:
            return
        commands = (_revert(session, into, folder, revision) for folder in self._folders.values())
        amount = counted(self._count) if self._is_exact else f"up to {counted(self._count)}"
        session.warn(
            f"deleted {amount} that the archive lacks; to bring deleted keys back, "
            f"run `{' && '.join(commands)}` before the next compaction. That also takes back "
            "later changes of other keys there, so try --dry-run first"
        )


def _folder_of(key: bytes) -> bytes:
    """Return a key up to its last slash, without a NUL byte, which no argument can have."""
    folder, slash, _ = key.partition(b"\0")[0].rpartition(b"/")
    return folder + slash


def _revert(session: Session, into: str, prefix: bytes, revision: int) -> str:
    """Return a `revert` command that reaches the cluster at `into` from the user's environment."""
    variables = [f"{name}=" for name in _ENDPOINT_VARIABLES if session.environ.get(name)]
    endpoints = without_logins(into.split(","))
    flags = [f"--endpoints {shlex.quote(endpoints)}"]
    for name in filter(session.given.__contains__, _CONNECTION_FLAGS):
        value = session.given[name]
        text = str(value).lower() if isinstance(value, bool) else shlex.quote(value)
        flags.append(f"--{name.replace('_', '-')}={text}")
    if user := session.given.get("user"):
        flags.append(f"--user={shlex.quote(user.partition(':')[0])}")
    return " ".join([*variables, revert_command(prefix, revision, *flags)])
