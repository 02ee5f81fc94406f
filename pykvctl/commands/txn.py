"""txn: a transaction read from standard input."""

from collections.abc import Callable
from typing import NoReturn, TypeVar

from pykvctl.errors import BadArgumentsError, CommandError, ExitCode
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks.conditions import answer_no
from pykvctl.tasks.txntext import parse_compare, parse_operation
from pykvctl.terminal.hints import hint
from pykvctl.terminal.platforms import available
from pykvctl.terminal.prompt import input_text
from pykvd.common.etcd.methods import TXN
from pykvd.common.flags.values import BOOL
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

T = TypeVar("T")


@command(
    "txn",
    usage="txn [options]",
    short_help="Txn processes all the requests in one transaction",
    help="Standard input holds compares, requests on success and requests on failure,\n"
    "one per line; an empty line ends each of the three. The input may end after a request.",
)
@flag("-i", "--interactive", type=BOOL, default=False, help="Print a prompt for each part")
@flag("--exit-code", type=BOOL, default=False, help="Exit 10 if a compare is false")
def txn(session: Session, args: list[str], interactive: bool, exit_code: bool) -> None:
    """Read the compares and both branches of a transaction, send it, and print the outcome."""
    if args:
        raise BadArgumentsError("txn command does not accept argument")
    client = session.client

    request = rpc.TxnRequest()
    compares, ended = _read_part(session, "compares:", parse_compare, interactive=interactive)
    if ended:
        _refuse_end(session, "the compares")
    request.compare.extend(compares)
    for branch, name in ((request.success, "success"), (request.failure, "failure")):
        prompt = f"{name} requests (get, put, del):"
        operations, ended = _read_part(session, prompt, parse_operation, interactive=interactive)
        branch.extend(operations)
        if ended and not operations:
            _refuse_end(session, f"the {name} requests, even if there are none")
        if ended:
            break
    else:
        stdin = session.streams.stdin
        if not (interactive or stdin.isatty()) and (more := available(stdin).strip()):
            text = f"unexpected text after the failure requests: {quote(more.splitlines()[0])}"
            raise CommandError(text, ExitCode.INVALID_INPUT)
    response = client.unary(TXN, request, session.timeout_s)
    session.printer.txn(response)
    if exit_code and not response.succeeded:
        answer_no(session, "a compare is false")


def _read_part(
    session: Session, prompt: str, parse: Callable[[str], T], *, interactive: bool
) -> tuple[list[T], bool]:
    """Parse the input's lines up to an empty line; also return whether the input ended first."""
    if interactive:
        session.streams.line(prompt)
    found: list[T] = []
    while line := session.streams.stdin.readline():
        text = input_text(line).strip()
        if not text:
            return found, False
        found.append(parse(text))
    # On a terminal, Ctrl-D aborts the transaction and must not commit it.
    if session.streams.stdin.isatty():
        raise CommandError("EOF", ExitCode.INVALID_INPUT)
    return found, True


def _refuse_end(session: Session, part: str) -> NoReturn:
    hint(session.streams, f"the input ends too early: an empty line must follow {part}")
    raise CommandError("EOF", ExitCode.INVALID_INPUT)
