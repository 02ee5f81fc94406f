"""Finds the members that respond, and the member that a user names by ID or name."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from io import BytesIO
from typing import Any

from pykvctl.connection.client import Client, seconds
from pykvctl.connection.endpoints import Endpoint
from pykvctl.errors import BadArgumentsError, CommandError, ReportedError, RequestError
from pykvctl.session import Session
from pykvctl.terminal.streams import Streams
from pykvd.client.services import surveying
from pykvd.common.etcd.methods import MEMBER_LIST, Method, Req, Resp
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.numbers import parse_uint
from pykvd.common.gotext.quoting import quote, visible
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

#: A hexadecimal argument with fewer digits than this, such as `db1`, may be a member's name and not
#: its ID.
ID_DIGITS = 13
NEEDS_ID = (
    "scripts must give the ID, from `pykvctl member list`; names work only on a terminal, and "
    "only for members that have started"
)


def responses(
    client: Client,
    endpoints: Iterable[Endpoint],
    method: Method[Req, Resp],
    request: Req,
    timeout_s: float,
) -> Iterator[Resp]:
    """Ask the endpoints in turn, each once, and skip those that fail."""
    for endpoint in endpoints:
        with suppress(RequestError):
            yield client.only(endpoint).ask_once(method, request, timeout_s)


def known_members(client: Client, timeout_s: float) -> list[rpc.Member]:
    """The member list of the first endpoint that responds; empty if none does."""
    found = responses(client, client.endpoints, MEMBER_LIST, rpc.MemberListRequest(), timeout_s)
    return list(next(found, rpc.MemberListResponse()).members)


def survey(session: Session, timeout_s: float = surveying.SURVEY_S) -> list[pb.MemberStatus]:
    """All members with their statuses, for advice; empty if the server cannot tell."""
    client = session.client
    return client.run(surveying.survey(client.engine, client.engine.deadline(seconds(timeout_s))))


def find_member(session: Session, word: str, refusal: Callable[[ValueError], str] = str) -> int:
    """Parse a hexadecimal member ID; on a terminal, also look a member's name up.

    Raises BadArgumentsError, with `refusal`'s text if the word is neither.
    """
    try:
        spelt: int | ValueError = parse_uint(word, 16)
    except ValueError as error:
        spelt = error
    # Member names work only on a terminal; scripts get etcdctl's error for anything but an ID.
    takes_names = session.streams.stdout.isatty()
    if isinstance(spelt, int) and (len(word) >= ID_DIGITS or not takes_names):
        return spelt
    if isinstance(spelt, ValueError) and not takes_names:
        raise BadArgumentsError(refusal(spelt), NEEDS_ID)
    members = known_members(session.client, session.full_timeout_s)
    named = [member.ID for member in members if word and member.name == word]
    if named and spelt not in [member.ID for member in members]:
        if len(named) > 1:
            ids = ", ".join(f"{each:x}" for each in named)
            raise BadArgumentsError(f"several members are named {quote(word)}; give an ID: {ids}")
        return named[0]
    if isinstance(spelt, int):
        return spelt
    raise BadArgumentsError(refusal(spelt), _listing(members))


def _listing(members: list[rpc.Member]) -> str:
    if not members:
        return "no server lists the members"
    text = f"the members are {', '.join(map(surveying.described, members))}"
    if all(member.name for member in members):
        return text
    return f"a member has no name until it starts, so use its ID; {text}"


def member_names(environ: Mapping[str, str], given: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return member names and IDs for shell completion, without prompts, output or long waits."""
    limit = {"dial_timeout": SECOND} if "ETCDCTL_DIAL_TIMEOUT" not in environ else {}
    session = Session(Streams(BytesIO(), BytesIO(), BytesIO()), environ, limit | dict(given))
    try:
        members = known_members(session.client, 1.0)
    except (CommandError, ReportedError, UnicodeError):
        return []
    finally:
        session.close()
    return sorted((visible(each.name or f"{each.ID:x}"), f"{each.ID:x}") for each in members)
