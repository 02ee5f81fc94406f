"""Makes an archive with links, and the mark of its last store. Run it with the Python of 0.10.0:

    python -P tests/data/archive_links_1/make.py

A store is lost, starts empty, is restored over, and is restarted. `expected.json` has what the
release itself reads from these files.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pykvd
from pykvd.cluster.archiver.marks import Mark
from pykvd.store.archive.links import Link
from pykvd.store.archive.objects import Archive

HERE = Path(__file__).resolve().parent
PLACE = HERE / "archive"


def write(data: Path, key: str) -> None:
    config = pykvd.Config(listen_peer_urls=(), backup_to=str(PLACE))
    with pykvd.serve(config, data_dir=data, port=None) as server:
        server.client().put(key, "x")


def make(data: Path) -> None:
    write(data, "first")
    (first,) = Archive.open(PLACE).catalog().histories
    shutil.rmtree(data)
    write(data, "empty")
    restore = [sys.executable, "-Pm", "pykvctl", "backup", "restore", PLACE, "--latest"]
    flags = [f"--timeline={first.id.short}", f"--data-dir={data}", "--replace"]
    subprocess.run([*restore, *flags], check=True)
    write(data, "restored")
    # A start without backups records where the archive ends.
    with pykvd.serve(pykvd.Config(listen_peer_urls=()), data_dir=data, port=None):
        shutil.copyfile(data / "member/archive-mark", HERE / "archive-mark")


if __name__ == "__main__":
    shutil.rmtree(PLACE, ignore_errors=True)
    with tempfile.TemporaryDirectory() as home:
        make(Path(home, "data"))
    paths = sorted(str(each.relative_to(PLACE)) for each in PLACE.glob("*/link-*"))
    expected = {
        "release": pykvd.__version__,
        "links": {each: Link.parse(each)._asdict() for each in paths},
        "mark": Mark.decode((HERE / "archive-mark").read_bytes())._asdict(),
    }
    (HERE / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
