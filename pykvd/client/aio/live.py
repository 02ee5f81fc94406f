"""Mirrors, settings and registrations: kept up to date in the background, for asyncio."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, Protocol, Self, TypeVar

from pykvd.client.aio.acquisition import Acquisition
from pykvd.client.core.misuse import refuse_if_closed
from pykvd.client.inputs import arguments
from pykvd.client.recipes.mirror import MirrorView
from pykvd.client.recipes.registration import Registrar
from pykvd.client.runtime.endings import Closer
from pykvd.client.runtime.statements import Statement, with_statement
from pykvd.client.services import block_ends

if TYPE_CHECKING:
    from pykvd.client.aio.lease import Lease
    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.steps import Plan
    from pykvd.client.errors import InvalidSettings
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.recipes.mirror import Replica
    from pykvd.client.recipes.session import Session
    from pykvd.client.settings.live import LiveSettings
    from pykvd.common.clocks import Duration

V = TypeVar("V")


class HasRevision(Protocol):
    """Any result of a write, such as a `PutResult`, that tells the store's revision after it."""

    @property
    def revision(self) -> int:
        """The store's revision after the write."""


class Mirror(MirrorView[V]):
    """A read-only mapping that follows the keys of a prefix; made by `AsyncClient.mirror`."""

    def __init__(self, runner: Runner, replica: Replica[V]) -> None:
        super().__init__(replica)
        self._runner = runner
        # Close a dropped mirror only if it has no callback: `on_change` has an effect even without
        # a reference to the mirror.
        self._closer = Closer(runner, replica, self if replica.on_change is None else None)

    async def start(self, timeout: Duration | None) -> Self:
        """Read the prefix and start following it; called by the client."""
        await self._runner.run(self._replica.start(timeout))
        return self._follow()

    def _follow(self) -> Self:
        replica = self._replica
        runner = self._runner
        replica.restart = lambda: runner.spawn(replica.follow(), replica.close)
        replica.restart()
        return self

    async def wait(
        self, revision: int | HasRevision | None = None, *, timeout: Duration | None = None
    ) -> None:
        """Wait until the mirror includes a revision, a write, or by default all writes so far.

        Raises TimeoutError.
        """
        await self._runner.run(self._replica.wait(revision, timeout))

    def close(self) -> None:
        """Stop following; the last state stays readable."""
        self._closer.close()

    async def __aenter__(self) -> Self:
        refuse_if_closed("mirror", is_closed=self._replica.closed)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Settings(Generic[V]):
    """Validated settings that follow their keys; made by `AsyncClient.settings`."""

    def __init__(self, runner: Runner, live: LiveSettings[V]) -> None:
        self._runner = runner
        self._live = live
        self._mirror = Mirror(runner, live.replica)

    def __repr__(self) -> str:
        return f"<Settings of {self._live.replica.prefix!r}>"

    async def start(self, timeout: Duration | None) -> Self:
        """Read the settings and start following them; called by the client."""
        try:
            await self._runner.run(self._live.replica.start(timeout))
            await self._runner.run(self._live.start(timeout))
        except BaseException:
            self.close()
            raise
        self._mirror._follow()
        return self

    @property
    def value(self) -> V:
        """The model as of the last valid revision; never blocks."""
        return self._live.value

    @property
    def error(self) -> InvalidSettings | None:
        """Why the keys are not valid now, so that `value` is older; None if they are valid."""
        return self._live.error

    @property
    def stale(self) -> bool:
        """Whether the settings are not following changes now, as during an outage."""
        return self._mirror.stale

    async def update(self, /, **fields: object) -> None:
        """Write fields in one transaction; `value` then has them, unless `stale` is true.

        Raises ValueError, and writes nothing, if the settings would not be valid, or if a field
        would be read back as another value. A nested field is replaced whole.
        """
        await self._runner.run(self._live.update(fields))

    def close(self) -> None:
        """Stop following; the last value stays readable."""
        self._mirror.close()

    async def __aenter__(self) -> Self:
        refuse_if_closed("Settings", is_closed=self._live.replica.closed)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Registration:
    """A key that exists while this program lives; made by `AsyncClient.register`."""

    def __init__(self, runner: Runner, key: Data, value: Data, session: Session[Lease]) -> None:
        self._runner = runner
        self._engine = session.engine
        self._key = arguments.key("key", key)
        self._registrar = Registrar(self._key, arguments.data("value", value), session)
        self._acquisition = Acquisition(runner, self._registrar)

    def __repr__(self) -> str:
        return f"<Registration {self._key!r}>"

    async def start(self, timeout: Duration | None) -> Self:
        """Put the key and start maintaining it; called by the client."""
        return await self._acquisition.run(self._start(self._engine.deadline(timeout)))

    def _start(self, deadline: float) -> Plan[Self]:
        registrar = self._registrar
        yield from registrar.start(deadline)
        self._runner.spawn(registrar.keep(), registrar.stop)
        return self

    @property
    def registered(self) -> bool:
        """Whether the key is there, as far as the client knows."""
        return self._registrar.registered

    async def update(self, value: Data, *, timeout: Duration | None = None) -> None:
        """Register another value; after an EtcdError it is still written as soon as possible."""
        self._acquisition.check("registration")
        data = arguments.data("value", value)
        deadline = self._engine.deadline(timeout)
        await self._runner.run(self._registrar.update(data, deadline))

    async def close(self) -> None:
        """Delete the key; if no server responds, it expires with its lease."""
        if not (self._acquisition.inherited or self._runner.closed):
            await self._acquisition.end(self._registrar.abandon())

    async def __aenter__(self) -> Self:
        refuse_if_closed("registration", is_closed=self._registrar.closed)
        self._acquisition.bind(Statement.entering(self))
        return self

    @with_statement
    async def __aexit__(self, *error: object, _statement: Statement | None = None) -> None:
        try:
            await self.close()
        except block_ends.logged_errors(error[0] if error else None, is_strict=False) as problem:
            block_ends.log(self, problem)
