"""Clients in the server's own process take turns like those on the network."""

import asyncio

import pykvd


async def test_an_in_process_clients_put_is_not_delayed_by_another_clients_backlog(tmp_path):
    server = pykvd.Server(data_dir=tmp_path)
    async with server, server.client() as greedy, server.client() as quiet:
        value = bytes(100_000)
        puts = [greedy.put("large", value) for _ in range(30)]
        await asyncio.gather(*puts, quiet.put("quiet", "1"))
        assert (await quiet.get("quiet")).mod_revision < 15
