"""`pykvctl migrate-from` as a process, between two servers."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from pykvd.client import Client
from tests.harness import Forked, Kind, Server, wait_until
from tests.harness.server import memory_directory
from tests.integration.migration.answers import ctl
from tests.integration.migration.load import revision_of, visible
from tests.integration.migration.restoring import restore_etcd
from tests.integration.pykvctl.conftest import environment

#: Short, and long enough to be renewed on a busy machine.
TTL = 5


def is_filled(client: Client) -> bool:
    return any(
        "being filled by migrate-from" in text for text in client.maintenance.status().errors
    )


def client_of(server: Server) -> Client:
    return Client(server.endpoint, timeout=60, max_request_bytes=1 << 30)


@dataclass
class Move:
    """A source that runs, a destination that does not yet, and a client of each."""

    source: Server
    destination: Server
    old: Client
    new: Client
    command: Forked | None = None

    @property
    def printed(self) -> str:
        """Both outputs of the last command."""
        return (self.destination.home / "migrate.log").read_text()

    def spawn(self, *flags: str) -> None:
        words = ["migrate-from", self.source.endpoint, *flags]
        self.spawn_words(words, environment(self.destination))

    def spawn_words(self, words: list[str], environ: dict[str, str]) -> None:
        with (self.destination.home / "migrate.log").open("wb") as log:
            streams = {"stdout": log.fileno(), "stderr": log.fileno()}
            self.command = Forked("pykvctl", words, env=environ, **streams)

    def wait_for(self, text: str) -> None:
        wait_until(lambda: self.command.poll() is not None or text in self.printed, text, 120)
        assert text in self.printed, self.printed

    def begin(self, *flags: str) -> None:
        """The manual's steps up to the first `level`."""
        if self.destination.kind.name == "etcd":
            file = self.destination.home / "back.db"
            ctl("snapshot", "save", file, "--format=etcd", server=self.source)
            restore_etcd(file, self.destination)
            self.spawn(*flags)
        else:
            self.spawn(f"--data-dir={self.destination.data}", *flags)
        self.start_destination()
        self.wait_for("level at")

    def start_destination(self) -> None:
        self.wait_for("waiting for the destination")
        self.destination.start()

    def catch_up(self) -> None:
        def is_level() -> bool:
            assert self.command.poll() is None, self.printed
            return revision_of(self.new) >= newest

        newest = revision_of(self.old)
        wait_until(is_level, "the destination to catch up", 120, pause=0.02)

    def interrupt(self) -> int:
        self.command.send_signal(signal.SIGINT)
        return self.command.wait(120)

    def reconnect(self) -> None:
        """Replace the destination's client with one that has no connection yet."""
        self.new.close()
        self.new = client_of(self.destination)

    def close(self) -> None:
        if self.command:
            self.command.kill()
            self.command.wait()

    def run(self, *flags: str) -> int:
        self.spawn(*flags)
        return self.command.wait(120)

    def assert_identical(self) -> None:
        revision = revision_of(self.old)
        assert f"source and destination are identical at revision {revision}\n" in self.printed
        assert revision_of(self.new) == revision
        assert visible(self.new, revision) == visible(self.old, revision)


@contextmanager
def moving(source: Kind, destination: Kind, *source_flags: str) -> Iterator[Move]:
    with ExitStack() as stack:
        home = stack.enter_context(memory_directory())
        servers = Server(source, home / "old", source_flags), Server(destination, home / "new")
        clients = []
        for server in servers:
            server.home.mkdir()
            stack.callback(server.kill)
            clients.append(stack.enter_context(client_of(server)))
        move = Move(*servers, *clients)
        stack.callback(lambda: move.new.close())  # noqa: PLW0108 - `reconnect` replaces it
        stack.callback(move.close)
        move.source.start()
        yield move
