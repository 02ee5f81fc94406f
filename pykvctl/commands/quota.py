"""quota: limit the keys and bytes under a prefix."""

import os
import re
import time
from collections.abc import Sequence
from fractions import Fraction

from google.protobuf.message import Message

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.output.quotas import COLUMNS, describe, row
from pykvctl.output.table import draw_table
from pykvctl.session import Session
from pykvd.client.errors import Unimplemented
from pykvd.common.etcd.methods import QUOTA_DELETE, QUOTA_LIST, QUOTA_SET, Method, Req, Resp
from pykvd.common.flags.values import BOOL, INT, FlagType
from pykvd.common.gotext.quoting import quote
from pykvd.pb import quota_pb2 as pb

_POLL_S = 0.1
_SIZE = re.compile(r"(\d{1,19}(?:\.\d{1,9})?) ?(?:([kmgt])(i?))?b?", re.IGNORECASE | re.ASCII)


class _SizeType(FlagType):
    """A number of bytes, with a decimal or binary unit."""

    name = "size"

    def parse(self, text: str) -> int:
        """Parse the size to bytes."""
        found = _SIZE.fullmatch(text)
        if not found:
            raise ValueError("expected a size such as 4096, 500MB or 1.5GiB")
        number, unit, binary = found.groups()
        power = "kmgt".index(unit.lower()) + 1 if unit else 0
        size = int(Fraction(number) * (1024 if binary else 1000) ** power)
        if size >> 63 or (Fraction(number) and not size):
            raise ValueError("value out of range")
        return size

    show = FlagType.text


quota = Group("quota", short_help="Limits the keys and bytes under a prefix")


@quota.command(
    "set",
    usage="set [options] <prefix>",
    short_help="Creates the quota of a prefix, or replaces its limits",
    help="It limits the live keys with the prefix, and the bytes of these keys and their values;\n"
    'history does not count. A write beyond a limit fails with "database space exceeded".\n'
    "The command returns when the existing keys are counted, and the quota is enforced.",
)
@flag("--bytes", type=_SizeType(), default=0, help="Size limit, as in 500MB or 2GiB; 0: none")
@flag("--keys", type=INT, default=0, help="Maximum number of keys; 0: no limit")
@flag("--warn", type=BOOL, default=False, help="Only log and count writes beyond the limits")
# The parameter `bytes` shadows a builtin because it is named after the flag --bytes.
def set_quota(session: Session, args: list[str], bytes: int, keys: int, warn: bool) -> None:  # noqa: A002
    """Set a prefix's quota, wait until the existing keys are counted, and print the quota."""
    prefix = _prefix(args, "set")
    if keys < 0 or not (bytes or keys):
        raise BadArgumentsError("quota set needs --bytes or --keys, above 0")
    request = pb.QuotaSetRequest(prefix=prefix, max_bytes=bytes, max_keys=keys, warn=warn)
    response = _call(session, QUOTA_SET, request)
    while response.quota.counting:
        time.sleep(_POLL_S)
        quotas = _call(session, QUOTA_LIST, pb.QuotaListRequest()).quotas
        found = next((each for each in quotas if each.prefix == prefix), None)
        if found is None:
            raise CommandError(f"the quota of {quote(prefix)} was deleted meanwhile")
        response.quota.CopyFrom(found)
    _show(session, response, [response.quota])


@quota.command(
    "list",
    usage="list",
    short_help="Lists the quotas and their usage",
    help="With auth on, a user sees the quotas on keys that it can read or write, and their usage\n"
    "if it can read the entire prefix.",
)
def list_quotas(session: Session, args: list[str]) -> None:
    """Print the quotas."""
    if args:
        raise BadArgumentsError("quota list command accepts no arguments")
    response = _call(session, QUOTA_LIST, pb.QuotaListRequest())
    _show(session, response, response.quotas)


@quota.command("delete", usage="delete <prefix>", short_help="Removes the quota of a prefix")
def delete_quota(session: Session, args: list[str]) -> None:
    """Remove a quota."""
    prefix = _prefix(args, "delete")
    response = _call(session, QUOTA_DELETE, pb.QuotaDeleteRequest(prefix=prefix))
    if session.printer.name in {"simple", "table"}:
        session.streams.line(f"Quota of {quote(prefix)} deleted")
    else:
        session.printer.message(response)


def _prefix(args: list[str], name: str) -> bytes:
    if len(args) != 1:
        raise BadArgumentsError(
            f'quota {name} command needs one argument as prefix; "" is all keys'
        )
    return os.fsencode(args[0])


def _call(session: Session, method: Method[Req, Resp], request: Req) -> Resp:
    try:
        return session.client.unary(method, request, session.full_timeout_s)
    except RequestError as error:
        if error.is_a(Unimplemented):
            raise CommandError("this server has no quotas: they need pykvd 0.3 or newer") from None
        if error.details.startswith("pykvd: "):
            raise CommandError(error.details) from None
        raise


def _show(session: Session, response: Message, quotas: Sequence[pb.Quota]) -> None:
    match session.printer.name:
        case "simple":
            for each in quotas:
                session.streams.line(describe(each))
        case "table":
            session.streams.write(draw_table(COLUMNS, [row(each) for each in quotas]).encode())
        case _:
            session.printer.message(response)
