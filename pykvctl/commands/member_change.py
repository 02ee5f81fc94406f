"""member add, remove, update, promote: change the cluster's membership."""

from collections.abc import Iterator
from contextlib import contextmanager
from shutil import get_terminal_size

from pykvctl.connection.members import find_member, survey
from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.client.services import advice
from pykvd.common.etcd.methods import (
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
    OVERVIEW_RECENT,
    STATUS,
    Method,
    Resp,
)
from pykvd.common.flags.screen import continued
from pykvd.common.flags.values import BOOL, STRING
from pykvd.common.gotext.quoting import visible
from pykvd.common.terminals import typed_name
from pykvd.pb import rpc_pb2 as rpc


@command("add", usage="add <memberName> [options]", short_help="Adds a member into the cluster")
@flag("--learner", type=BOOL, default=False, help="The new member does not vote until promoted")
@flag("--peer-urls", type=STRING, default="", help="Comma separated peer URLs of the new member")
def add(session: Session, args: list[str], peer_urls: str, learner: bool) -> None:
    """Add a member, and print how to start it."""
    if not args:
        raise BadArgumentsError("member name not provided")
    if len(args) > 1:
        guesses = [f", did you mean --peer-urls={a}" for a in args if a.lower().startswith("http")]
        raise BadArgumentsError("too many arguments" + "".join(guesses))
    urls = _split_urls(peer_urls)

    request = rpc.MemberAddRequest(peerURLs=_checked(urls), isLearner=learner)
    with _changing(session, MEMBER_ADD, request, session.full_timeout_s) as response:
        session.printer.member_add(args[0], peer_urls, response)
    # A new member that has the name of an existing member cannot start, so it gets the warning
    # below and no start command.
    can_start = all(each.name != args[0] for each in response.members)
    if can_start and session.streams.stderr.isatty() and not _is_etcd(session):
        _tell_start_command(session, args[0], response)
    for text in advice.after_adding(response, args[0]):
        session.warn(text)


def _is_etcd(session: Session) -> bool:
    """Whether the server lacks pykvd's own services, so that no pykvd can join its cluster."""
    from pykvd.client.errors import Unimplemented  # noqa: PLC0415 - slow to import
    from pykvd.pb import pykvd_pb2 as pb  # noqa: PLC0415

    # Tell pykvd from etcd by calling Overview.Recent, a method that only pykvd has. A member serves
    # it without its peers, so it works even if adding the new member has cost the cluster its
    # quorum.
    method = Method(OVERVIEW_RECENT, pb.RecentRequest, pb.RecentResponse)
    try:
        session.client.unary(method, pb.RecentRequest(), session.timeout_s, may_refuse=True)
    except RequestError as error:
        return error.is_a(Unimplemented)
    return False


def _tell_start_command(session: Session, name: str, response: rpc.MemberAddResponse) -> None:
    # Import late: this module loads all options of the server, which is slow.
    from pykvctl.tasks import start_command  # noqa: PLC0415

    parts = [typed_name("pykvd"), *map(visible, start_command.start_flags(name, response))]
    command_lines = continued(parts, get_terminal_size().columns - 2)
    lines = ["", "Start the new member on its host:", *(f"  {each}" for each in command_lines)]
    if start_command.uses_tls(response):
        lines.append("Add the TLS flags of the other members, with this member's certificates.")
    if unreachable := visible(", ".join(start_command.unreachable_members(response))):
        lines.append(
            f"Another host cannot reach the loopback peer URL of {unreachable}: first change that "
            "URL with `member update` and --listen-peer-urls."
        )
    if response.member.isLearner:
        promote = " ".join(["member promote", f"{response.member.ID:x}", *session.cluster_flags])
        lines += ["Once it has caught up, let it vote:", f"  {typed_name('pykvctl')} {promote}"]
    session.streams.error_line("\n".join(lines))


@command(
    "remove",
    usage="remove <memberID>",
    short_help="Removes a member from the cluster",
    help="On a terminal it also accepts the member's name. A script must give the ID.",
)
def remove(session: Session, args: list[str]) -> None:
    """Remove a member."""
    member_id = _named(session, args)
    request = rpc.MemberRemoveRequest(ID=member_id)
    with _changing(session, MEMBER_REMOVE, request, session.timeout_s) as response:
        session.printer.member_change(member_id, "removed from", response)


@command("leave", usage="leave", short_help="Removes the member at the endpoint from the cluster")
def leave(session: Session, args: list[str]) -> None:
    """Remove the member that answers; it ends by itself."""
    if args:
        raise BadArgumentsError("leave takes no arguments: it is for the member at --endpoints")
    client = session.client
    if len(client.endpoints) != 1:
        session.hint_at_endpoints("the member")
        raise BadArgumentsError("leave needs the one endpoint of the member that is to leave")

    status = client.unary(STATUS, rpc.StatusRequest(), session.timeout_s)
    member_id = status.header.member_id
    known = client.unary(MEMBER_LIST, rpc.MemberListRequest(), session.timeout_s).members
    if [member.ID for member in known] == [member_id]:
        raise BadArgumentsError("this is the only member of its cluster: stop it instead")
    request = rpc.MemberRemoveRequest(ID=member_id)
    with _changing(session, MEMBER_REMOVE, request, session.timeout_s) as response:
        session.printer.member_change(member_id, "removed from", response)


@command(
    "update", usage="update <memberID> [options]", short_help="Updates a member in the cluster"
)
@flag("--peer-urls", type=STRING, default="", help="Comma separated peer URLs of the member")
def update(session: Session, args: list[str], peer_urls: str) -> None:
    """Give a member other peer URLs."""
    member_id = _named(session, args)
    urls = _split_urls(peer_urls)

    request = rpc.MemberUpdateRequest(ID=member_id, peerURLs=_checked(urls))
    with _changing(session, MEMBER_UPDATE, request, session.timeout_s) as response:
        session.printer.member_change(member_id, "updated in", response)


@command(
    "promote",
    usage="promote <memberID>",
    short_help="Promotes a non-voting member in the cluster",
)
def promote(session: Session, args: list[str]) -> None:
    """Let a learner vote."""
    member_id = _named(session, args)

    request = rpc.MemberPromoteRequest(ID=member_id)
    with _changing(session, MEMBER_PROMOTE, request, session.timeout_s) as response:
        session.printer.member_change(member_id, "promoted in", response)


@contextmanager
def _changing(
    session: Session,
    method: Method[advice.ChangeT, Resp],
    request: advice.ChangeT,
    timeout_s: float,
) -> Iterator[Resp]:
    """Send a membership change, and yield the response for printing.

    If the request or the printing fails, the error gets a fitting hint.
    """
    try:
        response = session.client.unary(method, request, timeout_s)
    except RequestError as error:
        if leaderless := session.why_unanswered():
            raise CommandError(f"{error}\n{leaderless.text}", hint=advice.NO_MAJORITY) from None
        if not error.is_a(*advice.REFUSALS):
            raise
        hint = advice.why_refused(error.kind, request, survey(session))
        raise CommandError(str(error), hint=hint) from None
    try:
        yield response
    # As in etcdctl, an unsupported output format is refused only after the change was made.
    except CommandError as error:
        error.hint = "the change was applied anyway; `pykvctl member list` shows it"
        raise


def _named(session: Session, args: list[str]) -> int:
    if len(args) != 1:
        raise BadArgumentsError("member ID is not provided")
    return find_member(
        session, args[0], lambda why: f"bad member ID arg ({why}), expecting ID in Hex"
    )


def _split_urls(text: str) -> list[str]:
    if not text:
        raise BadArgumentsError("member peer urls not provided")
    return text.split(",")


def _checked(urls: list[str]) -> list[str]:
    """Check the URLs, because the server's error does not say what is wrong with one."""
    # Import late: the URL module loads all options of the server, which other commands should not
    # wait for.
    from pykvd.config.urls import URL  # noqa: PLC0415

    try:
        for url in urls:
            URL.parse(url.strip())
    except ValueError as error:
        raise CommandError(str(error)) from None
    return urls
