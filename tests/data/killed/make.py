"""Makes `format_N.tar.xz`: three members that were killed at once, and their archive.

    PYTHONPATH=. python tests/data/killed/make.py N

Add the release that writes a new format to `WRITERS` first.
"""

import json
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import pykvd.backup
from tests.harness import wait_until
from tests.harness.releases import released
from tests.integration.releases.killed import FOLDER, WRITERS, portable_cluster
from tests.integration.releases.mixed import connect, level

YEARS = 3_000_000_000


def write(client, name):
    client.auth.add_user(name, "secret")
    client.put(f"{name}/leased", "value", lease=client.lease(YEARS).id)
    for number in range(20):
        client.put(f"{name}/{number % 7}", str(number) * (1, 3000)[number % 2])
    client.delete(f"{name}/3")


def main(number, scratch):
    with portable_cluster("--backend-batch-interval=1h") as cluster:
        kind = released(WRITERS[number], scratch)
        for member in cluster:
            member.kind = kind
        cluster.start()
        wait_until(lambda: all(level(each) == number for each in cluster), "the level")
        with connect(cluster["n1"]) as client:
            write(client, "stored")
            client.compact(10, physical=True)
            archived = cluster.wait_equal()  # a hash commits the store
            place = str(cluster.home / "archive")
            wait_until(lambda: pykvd.backup.list(place)[-1].last == archived, "the backup")
            write(client, "logged")
            pairs = client.range("", prefix=True)
            expected = {
                "archived": archived,
                "revision": pairs.revision,
                "keys": {
                    e.key.decode(): [e.value.decode(), e.mod_revision, e.lease] for e in pairs
                },
            }
        time.sleep(0.1)
        for member in cluster:
            member.pause()
        for member in cluster:
            member.kill()
        Path("expected.json").write_text(json.dumps(expected))
        with tarfile.open(FOLDER / f"format_{number}.tar.xz", "w:xz") as files:
            for name in ("expected.json", "archive", "n1/data", "n2/data", "n3/data"):
                files.add(name)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(int(sys.argv[1]), Path(directory))
