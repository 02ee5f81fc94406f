"""The real state machine, as the one state that all simulated members agree on."""

from pykvd.client.transport import CallError
from pykvd.common import methods
from pykvd.common.keyrange import prefix_end
from pykvd.common.status import Code, RpcError
from pykvd.common.steps import finish
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.pb.writes_pb2 import Ticket, WriteRequest
from pykvd.store.apply.commands import REQUEST_TYPES, Command
from pykvd.store.apply.identified import start_identified
from pykvd.store.apply.validate import check_txn, is_read_only
from pykvd.store.mvcc.operations import CONVERTERS
from pykvd.store.mvcc.record import TOMBSTONE, parse
from tests.unit.store.apply.machine import Machine

_COMMANDS = {
    methods.PUT.path: Command.PUT,
    methods.DELETE_RANGE.path: Command.DELETE_RANGE,
    methods.TXN.path: Command.TXN,
    methods.LEASE_GRANT.path: Command.LEASE_GRANT,
    methods.LEASE_REVOKE.path: Command.LEASE_REVOKE,
}


def within(key: bytes, first: bytes, end: bytes) -> bool:
    """Whether a key is in the range of a request."""
    return key == first if not end else first <= key and (end == b"\0" or key < end)


class Store:
    """Applies each request at once. Without `identifies` it has only etcd's methods."""

    def __init__(self, now, *, identifies):
        self.now, self.identifies = now, identifies
        self.machine = Machine()
        self.machine.apply(Command.LEVEL, LevelRequest(level=4, identity="1" * 32))
        self._applier = self.machine.applier
        self._applier.listeners.append(self._note)
        self.leases = self._applier.lessor.leases
        self._ends = {}
        self.history = []
        self.changed = []
        """Called after each change."""
        self.writes = 0
        self.reads = []

    @property
    def revision(self):
        return self._applier.store.revision

    def call(self, path, data):
        """The answer; raises CallError."""
        self.expire()
        try:
            return self._answer(path, data)
        except RpcError as error:
            raise CallError(error.code, error.message) from None
        finally:
            self.expire()

    def keys(self, prefix):
        """The live keys with a prefix."""
        self.expire()
        return list(self._applier.store.index.keys(prefix, prefix_end(prefix)))

    def renew(self, lease_id):
        """The new time to live; 0 for a lease that is gone."""
        self.expire()
        if lease_id not in self.leases:
            return 0
        self._ends[lease_id] = self.now() + self.leases[lease_id].ttl
        return self.leases[lease_id].ttl

    def expire(self):
        """End the leases whose time is over."""
        for number, lease in list(self.leases.items()):
            if self._ends.setdefault(number, self.now() + lease.ttl) <= self.now():
                self.machine.apply(Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=number))

    def _answer(self, path, data):
        applier = self._applier
        if path == methods.WRITES_BEGIN and self.identifies:
            ticket = Ticket(epoch=applier.cluster.epoch, since=applier.receipts.count)
            return ticket.SerializeToString()
        if path == methods.MEMBER_LIST.path:
            return applier.present_header()
        if path == methods.LEASE_TIME_TO_LIVE.path:
            number = rpc.LeaseTimeToLiveRequest.FromString(data).ID
            left, ttl = int(self._ends[number] - self.now()), self.leases[number].ttl
            return rpc.LeaseTimeToLiveResponse(TTL=left, grantedTTL=ttl).SerializeToString()
        if path == methods.RANGE.path:
            self.reads.append(read := rpc.RangeRequest.FromString(data))
            done = self.machine.txn(rpc.TxnRequest(success=[rpc.RequestOp(request_range=read)]))
            return done.responses[0].response_range.SerializeToString()
        if path in _COMMANDS:
            return applier.apply(*self._decoded(path, data))
        if path not in methods.PLAIN:
            raise RpcError(Code.UNIMPLEMENTED, "unknown method")
        write = WriteRequest.FromString(data)
        command, request = self._decoded(methods.PLAIN[path], write.request)
        outcome = start_identified(applier, applier.start, write, command, request, None)
        return outcome if isinstance(outcome, bytes) else finish(outcome)

    def _decoded(self, path, data):
        command = _COMMANDS[path]
        request = REQUEST_TYPES[command].FromString(data)
        if convert := CONVERTERS.get(type(request)):
            request = convert(request)
        if command is Command.TXN:
            check_txn(request, 128)
        if command is Command.TXN and is_read_only(request):
            self.reads += [op.message for op in request.success]
        else:
            self.writes += 1
        return command, request

    def _note(self, revision, events):
        for event in events:
            kind = Event.DELETE if event.record_id & TOMBSTONE else Event.PUT
            self.history.append(Event(type=kind, kv=parse(event.framed)))
            self.history[-1].kv.mod_revision = revision
        for tell in list(self.changed):
            tell()
