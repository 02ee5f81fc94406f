"""What operators see of a disk that does not answer."""

from __future__ import annotations

import asyncio
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

import pykvd
from pykvd.client.errors import Unhealthy
from pykvd.cluster.node import disks
from tests.harness import eventually
from tests.integration.cluster.together import NAMES, together
from tests.integration.http.serving import get

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.slowness
async def test_health_checks_logs_and_metrics_report_a_hanging_wal_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with together(tmp_path) as cluster:
        sick = await cluster.leader()
        healthy = next(name for name in NAMES if name != sick)
        wal = str(tmp_path / sick / "member" / "wal")

        async def page(path: str) -> str:
            answer = await asyncio.to_thread(get, cluster.servers[sick].endpoint, path)
            return f"{answer.status} {answer.body.decode()}"

        async def handed_over() -> bool:
            node = cluster.node(sick)
            follows = node.local.leader not in (0, node.local.member_id)
            return follows and node.leader.leadership.disks.stalled

        with cluster.node(sick).log._owner:  # its thread cannot write without this lock
            await cluster.clients[healthy].put(b"key")
            await eventually(handed_over, "another leader")
            ready = await page("/readyz")
            assert ready.startswith("503 ")
            assert f"[-]disk failed: a write to the log in {wal} has waited" in ready
            assert wal in await page("/health")
            assert 'pykvd_disk_stalls_total{file="log"} 1' in await page("/metrics")
            assert f"a write to the log has not finished path={wal}" in caplog.text
            monkeypatch.setattr(disks, "DEAD_AFTER", 3600.0)
            assert await page("/livez") == "200 ok\n"
            monkeypatch.setattr(disks, "DEAD_AFTER", 1.0)
            assert wal in await page("/livez")

        async def recovered() -> bool:
            return await page("/readyz") == await page("/livez") == "200 ok\n"

        await eventually(recovered, "the probes to pass")
        assert await page("/readyz/disk?verbose") == "200 [+]disk ok\nok\n"


async def test_removing_a_healthy_member_is_refused_while_another_members_disk_hangs(
    tmp_path: Path,
) -> None:
    async with together(tmp_path, enable_v2=True) as cluster:
        leader = await cluster.leader()
        sick, sound = (name for name in NAMES if name != leader)
        sick_id, sound_id = (cluster.node(name).local.member_id for name in (sick, sound))
        endpoint = cluster.servers[sound].endpoint

        def remove_through_v2(member: int) -> int:
            with closing(HTTPConnection(endpoint.removeprefix("http://"), timeout=60)) as link:
                link.request("DELETE", f"/v2/members/{member:x}")
                return link.getresponse().status

        async with pykvd.AsyncClient(endpoint, timeout=60) as client:
            with cluster.node(sick).log._owner:
                assert await asyncio.to_thread(remove_through_v2, sound_id) == 500
                assert not (cluster.node(sound).local.directory / "left").exists()
                hint = f"the disk of {sick} hangs: .* member remove {sick_id:x}"
                with pytest.raises(Unhealthy, match=hint):
                    await client.cluster.remove(sound_id)
                assert await asyncio.to_thread(remove_through_v2, sick_id) == 204
                await client.put("key", "value")
        await cluster.servers.pop(sick).kill()


@pytest.mark.parametrize("is_idle", [False, True])
async def test_a_member_whose_disk_hangs_can_still_be_removed_from_the_cluster(
    tmp_path, monkeypatch, is_idle
):
    async with together(tmp_path) as cluster:
        leader = await cluster.leader()
        sick = next(name for name in NAMES if name != leader)
        node, endpoints = cluster.node(sick), [cluster.servers[e].endpoint for e in (sick, leader)]

        def record_leaving(_):
            with node.log._owner:
                pass

        monkeypatch.setattr("pykvd.api.v3.cluster.record_leaving", record_leaving)
        async with (
            pykvd.AsyncClient(endpoints[0], timeout=20) as alone,
            pykvd.AsyncClient(endpoints[1], timeout=20) as sound,
            pykvd.AsyncClient(endpoints, timeout=20) as both,
        ):
            with node.log._owner:
                if not is_idle:
                    await sound.put("key", "value")
                    await eventually(lambda: node.leader.leadership.disks.log.wait >= 1)
                    with pytest.raises(pykvd.EtcdError, match="ask another member"):
                        await alone.cluster.add(["http://127.0.0.1:1"], learner=True)
                with pytest.raises(pykvd.EtcdError, match="ask another member") as refusal:
                    await alone.cluster.remove(node.local.member_id)
                assert not refusal.value.maybe_applied
                await both.cluster.remove(node.local.member_id)
                assert len(cluster.node(leader).local.membership.members) == 2
        await cluster.servers.pop(sick).kill()
