"""Makes `directory.tar.xz` and `snapshot.db.xz`: what `pykvd.open` leaves when it is killed.

Run it with a release, outside the repository, with the folder for the files:

    python .../tests/data/make_directory.py .../tests/data/format_5

`format_4` is of 0.6.0, and `format_5` of 0.7.0.
"""

import lzma
import os
import signal
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import pykvd

YEARS = 3_000_000_000


def main(folder: Path) -> None:
    path = Path(tempfile.mkdtemp())
    db = pykvd.open(path, pykvd.Config(backend_batch_interval="1h"))
    time.sleep(2)  # the feature level rises
    db.put("stored", "value", ttl=YEARS)
    db.increment("counter", 41)
    (folder / "snapshot.db.xz").write_bytes(lzma.compress(b"".join(db.maintenance.snapshot())))
    # Only the log has these.
    db.put("logged", "value", ttl=YEARS)
    db.queue("jobs").put("job")
    lock = db.lock("lock", ttl=YEARS)
    lock.acquire()
    os.kill(int((path / "daemon" / "pid").read_text()), signal.SIGKILL)

    def kept(file: tarfile.TarInfo) -> tarfile.TarInfo | None:
        return None if file.name.endswith(("server.log", "stderr")) else file

    with tarfile.open(folder / "directory.tar.xz", "w:xz") as files:
        for name in ("member", "daemon"):
            files.add(path / name, name, filter=kept)
    os._exit(0)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
