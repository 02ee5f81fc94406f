"""Clients in the server's own process take turns like those on the network."""

import asyncio

import pykvd


async def test_a_quiet_client_passes_the_backlog_of_another(tmp_path):
    server = pykvd.Server(data_dir=tmp_path)
    async with server, server.client() as greedy, server.client() as quiet:
        value = bytes(100_000)
        puts = [greedy.put("large", value) for _ in range(30)]
        await asyncio.gather(*puts, quiet.put("quiet", "1"))
        assert (await quiet.get("quiet")).mod_revision < 15
