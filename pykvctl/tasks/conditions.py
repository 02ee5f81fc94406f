"""The conditions of `put` and `del`, and how a command ends when the store answers no."""

import os
from typing import NoReturn

from pykvctl.errors import ExitCode, ReportedError
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvd.common.etcd.methods import TXN
from pykvd.pb import rpc_pb2 as rpc

MISSING = "the key does not exist"


def answer_no(session: Session, reason: str) -> NoReturn:
    """End with the status for no. Only a terminal gets the reason, since cron mails any output."""
    hint(session.streams, reason)
    raise ReportedError(ExitCode.NO)


def put_if_absent(session: Session, request: rpc.PutRequest) -> rpc.PutResponse:
    """Send a Put if its key does not exist, and otherwise answer no."""
    absent = rpc.Compare(key=request.key, target=rpc.Compare.CREATE, create_revision=0)
    txn = rpc.TxnRequest(compare=[absent], success=[rpc.RequestOp(request_put=request)])
    response = session.client.unary(TXN, txn, session.timeout_s)
    if not response.succeeded:
        answer_no(session, "the key exists")
    return _result(response).response_put


def write_if_value(
    session: Session, key: bytes, expected: str, write: rpc.RequestOp
) -> rpc.ResponseOp:
    """Send `write` if the key exists and has the value `expected`, and otherwise answer no."""
    value = os.fsencode(expected)
    txn = rpc.TxnRequest(
        compare=[rpc.Compare(key=key, target=rpc.Compare.VALUE, value=value)],
        success=[write],
        failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key))],
    )
    response = session.client.unary(TXN, txn, session.timeout_s)
    if response.succeeded:
        return _result(response)
    found = response.responses[0].response_range.kvs
    # Without this warning, a loop around `old=$(pykvctl get ...)` would spin for ever in silence.
    if found and found[0].value.rstrip(b"\r\n") == value.rstrip(b"\r\n"):
        session.warn("the stored value differs only by a final line end, which $(...) removes")
    answer_no(session, "the key has another value" if found else MISSING)


def _result(response: rpc.TxnResponse) -> rpc.ResponseOp:
    """Return the only result of a Txn, with the whole header that a plain write would have."""
    (result,) = response.responses
    inner = result.response_put if result.HasField("response_put") else result.response_delete_range
    inner.header.CopyFrom(response.header)
    return result
