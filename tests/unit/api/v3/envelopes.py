"""Parts of the envelope of a write, and the log position that shows a refusal."""

READ, TAKE = {"request_range": {"key": b"q/"}}, {"request_delete_range": {"key": b"q/"}}
IS_FREE = {"key": b"c/", "target": "CREATE", "create_revision": 0}


async def log_index(member):
    return (await member.root("Maintenance.Status")).raftIndex
