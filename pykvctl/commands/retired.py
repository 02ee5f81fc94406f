"""Commands of etcd's v2 client that make no sense on v3; each only prints its replacement."""

import click

from pykvctl.errors import CommandError
from pykvctl.options.command import Command

_FLAT = "v3 has no directories: a key a/b/c needs no a or a/b"

#: For each retired command of etcd v2, the advice on what to type instead.
INSTEAD = {
    "mkdir": f"{_FLAT}; write it directly with `pykvctl put a/b/c VALUE`",
    "setdir": f"{_FLAT}; write it directly with `pykvctl put a/b/c VALUE`",
    "updatedir": f"{_FLAT}; keys that share a lease expire together: `pykvctl lease grant TTL`, "
    "then `pykvctl put --lease=ID a/b/c VALUE`",
    "rmdir": f"{_FLAT}; delete all keys below a/ with `pykvctl del a/ --prefix`",
    "exec-watch": "type `pykvctl watch KEY -- COMMAND ARGS`, or `pykvctl watch --prefix KEY/ -- "
    "COMMAND ARGS` for all keys below",
    "import": "v2 data cannot be imported; write pairs with `pykvctl put KEY VALUE`, "
    "or a file of them with `pykvctl import FILE`",
}


class Retired(Command):
    """A command that only prints its replacement, whatever its arguments are."""

    def __init__(self, name: str) -> None:
        super().__init__(
            name,
            usage=name,
            short_help="v2: prints its replacement",
            callback=lambda _session, **_: self.tell(),
        )

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Ignore any flags of v2, except those for help."""
        return super().parse_args(ctx, [word for word in args if word in {"-h", "--help"}])

    def tell(self) -> None:
        """Raise the error that names the replacement."""
        raise CommandError(f"{self.name} is a command of etcd v2: {INSTEAD[self.name]}")


mkdir = Retired("mkdir")
setdir = Retired("setdir")
updatedir = Retired("updatedir")
rmdir = Retired("rmdir")
exec_watch = Retired("exec-watch")
