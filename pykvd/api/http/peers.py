"""The HTTP pages of the peer port."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from pykvd.api.http.about import get_only
from pykvd.api.v3.hashing import hash_kv
from pykvd.common.etcd.errors import RpcError
from pykvd.net.http import Exchange, Handler, Response
from pykvd.net.http.message import JSON, TEXT, method_not_allowed, text_response
from pykvd.net.http.tasks import async_handler

if TYPE_CHECKING:
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.datadir.compaction_hashes import CompactionHashes
    from pykvd.store.membership import Member


def peer_routes(
    local: LocalMember,
    applier: Applier,
    reads: LocalReads,
    committer: Committer,
    hashes: CompactionHashes,
) -> dict[str, Handler]:
    """The peer port's own paths."""
    cluster = (("X-Etcd-Cluster-Id", f"{local.cluster_id:x}"),)

    def members(_exchange: Exchange) -> Response:
        values = [_describe(member) for member in local.membership.in_order()]
        body = json.dumps(values, separators=(",", ":")) + "\n"
        return Response(200, (("Content-Type", JSON), *cluster), body.encode())

    async def downgrade(exchange: Exchange) -> Response:
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        try:
            await reads.read_barrier()
        except RpcError as error:
            return text_response(500, error.message + "\n")
        body = b"true" if applier.downgrade_target else b"false"
        return Response(200, (("Content-Type", TEXT), *cluster), body)

    async def hashkv(exchange: Exchange) -> Response:
        if exchange.head.method != "GET":
            return method_not_allowed("GET")
        if exchange.head.headers.get("x-etcd-cluster-id", cluster[0][1]) != cluster[0][1]:
            return text_response(412, "cluster ID mismatch\n")
        try:
            revision = int(json.loads(exchange.body)["revision"])
            newest, response = await hash_kv(applier.store, committer, hashes, revision)
        except (ValueError, KeyError, TypeError):
            return text_response(400, "error unmarshalling request\n")
        except RpcError as error:
            return text_response(400, error.message.removeprefix("etcdserver: ") + "\n")
        value = {
            "header": {"revision": newest},
            "hash": response.hash,
            "compact_revision": response.compact_revision,
            "hash_revision": response.hash_revision,
        }
        body = json.dumps(value, separators=(",", ":")) + "\n"
        return Response(200, (("Content-Type", JSON), *cluster), body.encode())

    return {
        "/members": get_only(members),
        "/members/hashkv": async_handler(hashkv),
        "/downgrade/enabled": async_handler(downgrade),
    }


def _describe(member: Member) -> dict[str, object]:
    """A member as JSON, as in etcd: ids are numbers, unknown fields are left out."""
    fields: dict[str, object] = {"id": member.id, "peerURLs": member.peer_urls}
    if member.is_learner:
        fields["isLearner"] = True
    if member.name:
        fields["name"] = member.name
    if member.client_urls:
        fields["clientURLs"] = member.client_urls
    return fields
