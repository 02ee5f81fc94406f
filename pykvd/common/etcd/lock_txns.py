"""The transactions by which contenders enter and leave a lock or an election.

Server and pykvctl make the same keys as etcd's own clients: `<name>/<lease in hexadecimal>`.
"""

from pykvd.pb import rpc_pb2 as rpc


def entering(key: bytes, lease: int, value: bytes, oldest: rpc.RangeRequest) -> rpc.TxnRequest:
    """Build the Txn by which a client queues for a lock: create `key`, or read it if it exists.

    `oldest` is the request that reads the key of the lock's holder.
    """
    put = rpc.PutRequest(key=key, value=value, lease=lease)
    holder = rpc.RequestOp(request_range=oldest)
    return rpc.TxnRequest(
        compare=[created(key, 0)],
        success=[rpc.RequestOp(request_put=put), holder],
        failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key)), holder],
    )


def entered(response: rpc.TxnResponse) -> tuple[int, bool]:
    """Return the create revision of a client's lock key, and whether the client has the lock.

    `response` is the response to the Txn of `entering`.
    """
    revision = response.header.revision
    if not response.succeeded:
        revision = response.responses[0].response_range.kvs[0].create_revision
    [holder] = response.responses[1].response_range.kvs
    return revision, holder.create_revision == revision


def leaving(key: bytes, revision: int) -> rpc.TxnRequest:
    """Build the Txn that deletes a client's lock key, if it was created at `revision`."""
    delete = rpc.DeleteRangeRequest(key=key)
    return rpc.TxnRequest(
        compare=[created(key, revision)],
        success=[rpc.RequestOp(request_delete_range=delete)],
    )


def created(key: bytes, revision: int) -> rpc.Compare:
    """Build the Txn condition that `key` was created at `revision`; 0 means that it is absent."""
    return rpc.Compare(
        key=key,
        target=rpc.Compare.CREATE,
        result=rpc.Compare.EQUAL,
        create_revision=revision,
    )
