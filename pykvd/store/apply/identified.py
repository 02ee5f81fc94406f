"""Applies a command that came in an envelope: once, and with the envelope's leases (ADR 20)."""

from collections.abc import Callable

from pykvd.common.counters import added
from pykvd.common.errors import Failure, RpcError
from pykvd.common.status import FINAL_REFUSALS
from pykvd.common.steps import Work
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.applier import Applier, Outcome
from pykvd.store.apply.commands import Command, Request
from pykvd.store.apply.picking import check_permissions
from pykvd.store.apply.receipts import LARGE_BYTES, forgotten
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.operations import PutOp, TxnOp
from pykvd.store.mvcc.record import parse

Run = Callable[[Command, Request, Identity | None], Outcome]


def start_identified(
    applier: Applier,
    run: Run,
    write: WriteRequest,
    command: Command,
    request: Request,
    caller: Identity | None,
) -> Outcome:
    """As `run`, which is `Applier.start`; a repeat only gets the first answer."""
    if write.epoch != applier.cluster.epoch:
        raise forgotten()
    if caller is None and applier.auth.enabled:
        raise Failure.USER_EMPTY.error()
    user = caller.user.encode() if caller else b""
    answer = applier.receipts.find(write, user)
    if answer is not None:
        return applier.header.at(answer.revision) + answer.body
    if write.pick:
        assert isinstance(request, TxnOp)
        return _pick(applier, run, write, request, caller, user)
    return _start(applier, run, write, command, request, caller, user)


def _pick(
    applier: Applier,
    run: Run,
    write: WriteRequest,
    template: TxnOp,
    caller: Identity | None,
    user: bytes,
) -> Work[bytes]:
    if applier.auth.enabled:
        check_permissions(applier.auth, caller, template)
    request = yield from applier.picker.pick(template, write.pick)
    if applier.migration.active:
        applier.picker.forget()
    outcome = _start(applier, run, write, Command.TXN, request, caller, user)
    if isinstance(outcome, bytes):
        return outcome
    return (yield from outcome)


def _start(
    applier: Applier,
    run: Run,
    write: WriteRequest,
    command: Command,
    request: Request,
    caller: Identity | None,
    user: bytes,
) -> Outcome:
    granted: list[int] = []
    try:
        if write.increment:
            assert isinstance(request, PutOp)
            request = _incremented(applier, request, caller)
        if write.leases and not (isinstance(request, PutOp) and request.ignore_lease):
            for lease in write.leases:
                applier.grant(lease, bound=True)
                granted.append(lease.ID)
        outcome = run(command, request, caller)
    except RpcError as error:
        _refused(applier, write, user, granted, error)
        raise
    if isinstance(outcome, bytes):
        return _applied(applier, write, user, granted, outcome)
    return _rest(applier, write, user, granted, outcome)


def _rest(
    applier: Applier, write: WriteRequest, user: bytes, granted: list[int], work: Work[bytes]
) -> Work[bytes]:
    try:
        response = yield from work
    except RpcError as error:
        _refused(applier, write, user, granted, error)
        raise
    return _applied(applier, write, user, granted, response)


def _applied(
    applier: Applier, write: WriteRequest, user: bytes, granted: list[int], response: bytes
) -> bytes:
    if granted:
        applier.end_unused(granted)
    # A header has a tag and a length of one byte each. No receipt keeps a body that is cut here.
    body_at = 2 + response[1]
    body = response[body_at : body_at + LARGE_BYTES]
    applier.receipts.add(write, user, 0, applier.store.revision, body)
    return response


def _refused(
    applier: Applier, write: WriteRequest, user: bytes, granted: list[int], error: RpcError
) -> None:
    applier.end_unused(granted)
    if error.message in FINAL_REFUSALS:
        applier.receipts.add(write, user, error.code, 0, error.message.encode())


def _incremented(applier: Applier, request: PutOp, caller: Identity | None) -> PutOp:
    """The Put that an increment amounts to."""
    key = request.key
    if applier.auth.enabled:
        # First, because the other errors tell something about the value.
        applier.auth.check_read(caller, key)
        applier.auth.check_write(caller, key)
    stored = applier.store.get(key)
    value = b"%d" % added(parse(stored).value if stored else b"0", request.value)
    return PutOp(key, value, 0 if stored else request.lease, True, False, stored is not None)
