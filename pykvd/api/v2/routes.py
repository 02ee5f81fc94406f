"""The paths of the v2 API."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.api.v2.forms import KEYS
from pykvd.api.v2.keys import Keys
from pykvd.api.v2.members import Members
from pykvd.api.v2.stats import Statistics
from pykvd.api.v2.users import Users
from pykvd.net.http.message import text_response

if TYPE_CHECKING:
    from pykvd.api.v2.store import V2Store
    from pykvd.api.v3.services import Services
    from pykvd.net.http import Exchange, Handler

OFF: Final = (
    "404 page not found\n"
    "The v2 API is off. Use the v3 API: POST JSON to /v3/kv/range, /v3/kv/put and "
    "/v3/kv/deleterange; or start the server with --enable-v2.\n"
)


def v2_routes(store: V2Store, services: Services) -> dict[str, Handler]:
    """Return the handlers of a member that serves the v2 API."""
    users = Users(store, services)
    keys = Keys(store, users)
    return {
        KEYS: keys,
        KEYS + "/": keys,
        **Members(store.local, services.unary, users).routes(),
        **Statistics(store).routes(),
        **users.routes(),
    }


def without_v2() -> dict[str, Handler]:
    """Return the handlers of a member without the v2 API, which refer to the v3 API."""

    def handle(exchange: Exchange) -> None:
        exchange.respond(text_response(404, OFF))

    return {"/v2": handle, "/v2/": handle}
