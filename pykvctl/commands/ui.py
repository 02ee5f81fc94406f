"""ui: the console of any server in the browser, through a local port."""

import asyncio
import webbrowser

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks.examination import Examination
from pykvd.common.files.oserrors import reason
from pykvd.common.flags.values import BOOL, INT


@command(
    "ui",
    usage="ui [options]",
    short_help="Opens a server's web console in the browser",
    help="Also works with etcd, without pykvd's extensions. The printed URL contains a secret\n"
    "token, which keeps other users of this machine out. Ctrl-C stops it.",
)
@flag("--port", type=INT, default=0, help="Local port (0: a free one)")
@flag("--no-browser", type=BOOL, default=False, help="Only print the address")
def ui(session: Session, args: list[str], port: int, no_browser: bool) -> None:
    """Serve the console until interrupted."""
    if args:
        raise BadArgumentsError("ui command takes no arguments")
    if not 0 <= port <= 65535:
        raise BadArgumentsError("--port must be a port")
    asyncio.run(_serve(session, port, browse=not no_browser))


async def _serve(session: Session, port: int, *, browse: bool) -> None:
    from pykvctl.tasks.console import LocalConsole  # noqa: PLC0415  # slow to import, for this alone

    client = session.anonymous_client
    transports = client.transports()
    console = LocalConsole(
        transports, lambda token: Examination(client, session.flags, token).collect_for_token()
    )
    try:
        try:
            address = await console.listen(port)
        except OSError as error:
            raise CommandError(f"cannot listen on port {port}: {reason(error)}") from None
        session.streams.line(address)
        if browse:
            await asyncio.to_thread(webbrowser.open, address)
        await asyncio.Event().wait()
    finally:
        await console.close()
        for transport in transports:
            await transport.close()
