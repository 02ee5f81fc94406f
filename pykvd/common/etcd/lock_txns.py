"""The transactions by which contenders enter and leave a lock or an election.

Server and pykvctl make the same keys as etcd's own clients: `<name>/<lease in hexadecimal>`.
"""

from pykvd.pb import rpc_pb2 as rpc


def entering(key: bytes, lease: int, value: bytes, oldest: rpc.RangeRequest) -> rpc.TxnRequest:
    """Build the Txn that creates or reads a contender's key; `oldest` reads the holder's key."""
    put = rpc.PutRequest(key=key, value=value, lease=lease)
    holder = rpc.RequestOp(request_range=oldest)
    return rpc.TxnRequest(
        compare=[created(key, 0)],
        success=[rpc.RequestOp(request_put=put), holder],
        failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key)), holder],
    )


def entered(response: rpc.TxnResponse) -> tuple[int, bool]:
    """The revision that created the contender's key, and whether the contender is the holder."""
    revision = response.header.revision
    if not response.succeeded:
        revision = response.responses[0].response_range.kvs[0].create_revision
    [holder] = response.responses[1].response_range.kvs
    return revision, holder.create_revision == revision


def leaving(key: bytes, revision: int) -> rpc.TxnRequest:
    """Delete a contender's key, unless it was created again after `revision`."""
    delete = rpc.DeleteRangeRequest(key=key)
    return rpc.TxnRequest(
        compare=[created(key, revision)],
        success=[rpc.RequestOp(request_delete_range=delete)],
    )


def created(key: bytes, revision: int) -> rpc.Compare:
    """The condition that a key was created at a revision; 0 if it does not exist."""
    return rpc.Compare(
        key=key,
        target=rpc.Compare.CREATE,
        result=rpc.Compare.EQUAL,
        create_revision=revision,
    )
